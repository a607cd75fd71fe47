"""A view as one client sees it: with its declared types, and an identity."""

from dataclasses import replace
from typing import Any

from ..common.types import StoredEvent, TypedQuery
from ..events.annotations import check_annotation
from ..events.event_json import decode_event
from ..events.reference import guarded
from ..events.routes import Routes
from ..http.api import Json
from .definition import View, identify, sent_query

TIMEOUT_SECONDS = 30


class BoundView:
    def __init__(self, view: View[Any], routes: Routes, code_version: str) -> None:
        is_typed = isinstance(view.given_query, TypedQuery)
        if not is_typed:
            check_annotation(routes, view.apply, 1, f"apply of the view {view.name!r}")
        self.definition = view
        self.name = view.name
        self.timeout = view.timeout or max(TIMEOUT_SECONDS, routes.api.timeout)
        self.identity = identify(view, routes, code_version)
        """It is that for a token without a prefix."""
        self.code = self.identity.code
        self._events = routes.bind(view.given_query)
        self._has_classes = is_typed or bool(routes.declarations.all)
        self.query = sent_query(self._events.items)

    def decode(self, found: Json) -> StoredEvent[Any]:
        """The event for `apply`. Raises `LeatError` with `unknown_version` or `bad_event`."""
        if "metadata" in found and found["metadata"].get("leat-type") == "reference":
            return guarded(self.decode_without_data(found))
        event = decode_event(found)
        return self._events.decode(event) if self._has_classes else event

    def decode_without_data(self, found: Json) -> StoredEvent[Any]:
        event = self._events.decode_for_client(decode_event(found))
        return replace(event, type=self.type_of(found))

    def type_of(self, found: Json) -> str:
        """The name in the code."""
        return self._events.declarations.name_of(found["type"] or "")
