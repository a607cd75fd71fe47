"""Passes the state of a model to a page beside a link, in the form that the client for TypeScript reads."""

import json
from contextlib import suppress
from typing import Any

from ..http.api import Json
from .fold import Folded
from .model import ENCODER, Model
from .state_json import count_shared


def start_of(folded: Folded, *, lost: str, code_version: str) -> str:
    """Returns the field `start` for a link. If no fold may begin with this state, it only describes the model."""
    model, snapshot = folded.identity.model, folded.snapshot
    start: Json = {
        "name": model.name,
        "savedName": folded.identity.saved_name,
        "declared": model.declared_types,
        "query": model.query,
        "initial": for_page(model, model.initial_json),
        "erased": folded.identity.erased,
        "lost": lost,
        "from": model.from_,
        "codeVersion": code_version,
    }
    if model.version:
        start["version"] = model.version
    if folded.can_continue:
        state = for_page(model, snapshot.json)
        start["folded"] = {"state": state, "cursor": snapshot.cursor._asdict(), "edition": snapshot.edition}
    # A backend may put the link into a script element, which the text of a user must not end.
    return ENCODER.encode(start).replace("<", "\\u003c")


def for_page(model: Model[Any], text: str) -> list[object]:
    """The value of a state, and the empty list of the objects that it has twice."""
    value = model.encoded_value(text)
    with suppress(TypeError, ValueError):
        if json.loads(json.dumps(value)) == value and count_shared(value) == 0:
            return [value, []]
    fact = f"A page cannot begin with the state of the model {model.name!r}, which is not plain JSON"
    remedy = "Use only lists and dicts with strings as keys, each in one place, or give the model encode and decode"
    raise TypeError(f"{fact}. {remedy}")
