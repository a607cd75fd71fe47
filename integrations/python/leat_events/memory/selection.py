"""Selects the events that an append with `skip_stored` stores, as `src/engine/events/selection.rs` does."""

from collections.abc import Sequence

from ..common.types import Event, StoredEvent
from ..events.due_time import ADVICE_FOR_RETRY, other_due_time, rounded_up
from ..events.event_json import is_same_event
from ..http.api import Json
from .limits import RefusalError, invalid


def select_new(events: Sequence[Event], stored: Sequence[StoredEvent], now_ms: int) -> tuple[list[int], Json]:
    """Returns the indexes of the events to store, and the answer that holds once they follow the stored ones."""
    check_request(events, now_ms)
    # The oldest event with an id counts.
    by_id = {event.id: event for event in reversed(stored)}
    new: list[int] = []
    answer: Json = {"positions": [], "skipped": []}
    for index, event in enumerate(events):
        if earlier := by_id.get(event.id):
            if not is_duplicate(event, earlier, now_ms):
                raise id_in_use(f"the event at position {earlier.position}", index=index, position=earlier.position)
            answer["skipped"].append(index)
            difference = other_due_time([event], [earlier], now_ms)
            if difference and "warning" not in answer:
                answer["warning"] = f"event {index} was skipped, but has another `due_at`: {difference}"
                answer["warning_details"] = [{"code": "other_due_time", "position": earlier.position, "index": index}]
        else:
            by_id[event.id] = StoredEvent(**vars(event), position=len(stored) + len(new), timestamp=now_ms)
            new.append(index)
        answer["positions"].append(by_id[event.id].position)
    return new, {"first": min(answer["positions"]), "last": max(answer["positions"]), **answer}


def check_request(events: Sequence[Event], now_ms: int) -> None:
    """As in Leat, a mistake within the request is reported before a contradiction with the stream."""
    for index, event in enumerate(events):
        if event.id is None:
            raise invalid(f"with `skip_stored`, each event needs an `id`, but event {index} has none")
    by_id: dict[str | None, Event] = {}
    for index, event in enumerate(events):
        first = by_id.setdefault(event.id, event)
        if not is_duplicate(event, StoredEvent(**vars(first), position=0, timestamp=rounded_up(now_ms)), now_ms):
            raise id_in_use("an earlier event of this request", index=index)


def is_duplicate(event: Event, earlier: StoredEvent, now_ms: int) -> bool:
    difference = other_due_time([event], [earlier], now_ms)
    return is_same_event(event, earlier) and (difference is None or difference.has_fired)


def id_in_use(earlier: str, **numbers: int) -> RefusalError:
    fact = f"event {numbers['index']} has the `id` of {earlier}"
    difference = "another type, other tags, other data or another `due_at`"
    remedy = f"{ADVICE_FOR_RETRY}. Otherwise give it a new id, or leave it out"
    message = f"{fact}, but {difference}, so nothing was stored. {remedy}"
    return RefusalError(409, "id_in_use", message, **numbers)
