"""Applies the pages of one read to a state."""

from collections.abc import Iterable
from copy import deepcopy
from typing import Any, NamedTuple

from ..common.code_hash import fingerprint
from ..common.types import Cursor, StoredEvent
from ..events.routes import count_up_to, cursor_of
from ..http.api import Json, compact
from .model import Model


class Identity:
    """A model, as one client folds it."""

    def __init__(self, model: Model[Any], *, stream: str, erased: str, lost: str, code_version: str) -> None:
        self.model = model
        # A capacity needs no data, so an erased event is no error for it.
        self.erased = model.erased or ("deliver" if erased == "error" and model.is_capacity else erased)
        self.is_saved = bool(model.version or code_version or model.is_capacity)
        """The hash cannot see all code behind `apply`, so only a version makes a state safe for other processes."""
        settings = model.initial_json, code_version, self.erased, lost, model.from_, *filter(None, [model.version])
        self.query_json = compact(model.query)
        self.saved_name = f"{model.name};{fingerprint([settings, *model.code], (model.name, self.query_json))}"
        self.key = compact(stream) + self.saved_name + self.query_json
        """Identifies the state among those of the basin."""


class Snapshot(NamedTuple):
    """A state as JSON, so that no caller can change it."""

    json: str
    timestamp: int
    """That of the newest event of the model."""
    cursor: Cursor
    edition: str | None
    """A stream without an index has none."""
    unsaved: int
    """Events since the state was last saved."""
    folded: int = 0
    """Events that this process has applied to the state."""


class Original(NamedTuple):
    """A state of which the functions `encode` and `decode` of its model lose something."""

    state: Any


class Folded(NamedTuple):
    """The state of a model up to a cursor."""

    identity: Identity
    snapshot: Snapshot
    oldest: int
    """The first position that the stream had."""
    has_several_editions: bool
    original: Original | None
    mark: str | None
    """That of the last page."""

    @property
    def end(self) -> int:
        """The first position that the state does not cover."""
        return count_up_to(self.snapshot.cursor.position)

    @property
    def can_continue(self) -> bool:
        """Whether another fold may begin with the snapshot."""
        return self.snapshot.edition is not None and not self.has_several_editions and self.original is None

    def state(self) -> Any:
        """Returns a copy, which the caller may change."""
        return deepcopy(self.original.state) if self.original else self.identity.model.from_json(self.snapshot.json)

    def has_state_of(self, other: "Folded") -> bool:
        return self is other or (self.snapshot.json == other.snapshot.json and not (self.original or other.original))


class Fold:
    def __init__(self, identity: Identity, start: Snapshot) -> None:
        """Raises any error of a model that cannot decode the start."""
        self._identity = identity
        self._state = identity.model.from_json(start.json)
        # The JSON of the state, as long as no event has changed it.
        self._json: str | None = start.json
        self._timestamp = start.timestamp
        self._edition = start.edition
        self._unsaved = start.unsaved
        self.folded = start.folded
        self._oldest = 0
        self._mark: str | None = None
        # The positions of the events without content, each with whether it is lost rather than erased.
        self._gaps: list[tuple[int, bool]] = []
        self.cursor = start.cursor
        self.has_several_editions = False

    def has_edition_of(self, page: Json) -> bool:
        return page.get("edition") == self._edition

    def apply(self, page: Json, accepted: Iterable[StoredEvent]) -> None:
        """`accepted` are the events of the page that the model gets."""
        self.has_several_editions |= not self.has_edition_of(page)
        self.cursor = cursor_of(page)
        self._edition = page.get("edition")
        self._oldest = page["oldest"]
        self._mark = page.get("mark")
        if events := page["events"]:
            gaps = [found for found in events if found.get("erased") or found.get("lost")]
            self._gaps += [(found["position"], bool(found.get("lost"))) for found in gaps]
            self._timestamp = events[-1]["timestamp"]
            self._unsaved += len(events)
            self.folded += len(events)
            self._json = None
            model = self._identity.model
            for event in accepted:
                try:
                    self._state = model.fold(self._state, (event,))
                except Exception as error:
                    note_failure(error, model, event)
                    raise

    def confirms(self, earlier: "Fold") -> bool:
        """Whether this fold has found the events of an earlier one unchanged. Both must begin with the first event."""
        common = range(self._oldest, count_up_to(earlier.cursor.position))
        gaps, earlier_gaps = ([gap for gap in fold._gaps if gap[0] in common] for fold in (self, earlier))
        return self.cursor.history == earlier.cursor.history and gaps == earlier_gaps

    def result(self) -> Folded:
        """Raises `TypeError` if the state cannot be encoded."""
        model = self._identity.model
        text = self._json or model.to_json(self._state)
        is_whole = self._json is not None or model.keeps_shared_objects(self._state, text)
        snapshot = Snapshot(text, self._timestamp, self.cursor, self._edition, self._unsaved, self.folded)
        original = None if is_whole else Original(self._state)
        return Folded(self._identity, snapshot, self._oldest, self.has_several_editions, original, self._mark)


def note_failure(error: Exception, model: Model[Any], event: StoredEvent) -> None:
    """Names the model and the event in a note. The class and the message stay, because programs compare them."""
    note = f"The model {model.name!r} has failed at the event {event.type!r} at position {event.position}"
    # `add_note` would fail on a frozen dataclass, and would repeat the note on an exception that is raised again.
    notes = vars(error).setdefault("__notes__", [])
    if note not in notes:
        notes.append(note)
