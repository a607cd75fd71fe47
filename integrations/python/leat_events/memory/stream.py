"""The events and saved states of one stream in memory."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from os import urandom
from typing import NamedTuple

from ..common.types import Event, Query, StoredEvent
from ..events.due_time import ADVICE_FOR_RETRY, other_due_time
from ..events.event_json import FEED_KEYS, encode_event, is_same_event
from ..events.queries import matches
from ..events.read import LARGE_PAGE_EVENTS
from ..events.routes import count_up_to
from ..http.api import RECORDS_MAX, Json, compact
from .clock import Clock
from .erasures import Erasures
from .limits import (
    BATCH_BYTES_MAX,
    RefusalError,
    check_count,
    check_query,
    checked_event,
    invalid,
    names_stream,
    size_of,
)
from .selection import select_new

# Types, and tags, that the dry run of an erasure counts.
COUNTED_NAMES_MAX = 100
# A page can be this large if its `limit` is above the default.
LARGE_PAGE_BYTES_MAX = 4 << 20


class SavedState(NamedTuple):
    query: Query
    position: int
    data: object

    def covers(self, event: StoredEvent) -> bool:
        return event.position <= self.position and is_match(self.query, event)


class MemoryStream:
    """Its callers hold the lock of the store."""

    is_feed = False

    def __init__(self) -> None:
        self.events: list[StoredEvent] = []
        self.arrivals_ms: list[int] = []
        self.history = urandom(8).hex()
        self._edition = urandom(8).hex()
        self._erasures = Erasures()
        self.sizes: list[int] = []
        self._states: dict[str, SavedState] = {}

    def matching(self, query: Query, positions: Iterable[int]) -> Iterator[StoredEvent]:
        for position in positions:
            if is_match(query, self.events[position]):
                yield self.events[position]

    def first_batch(
        self, events: Iterable[StoredEvent], count_max: int = RECORDS_MAX
    ) -> tuple[list[StoredEvent], bool]:
        """As many events as a page takes, and whether it is full."""
        batch: list[StoredEvent] = []
        size = 0
        size_max = LARGE_PAGE_BYTES_MAX if count_max > RECORDS_MAX else BATCH_BYTES_MAX
        for event in events:
            size += self.sizes[event.position]
            if size > size_max:
                return batch, True
            batch.append(event)
            if len(batch) == count_max:
                return batch, True
        return batch, False

    def append(self, body: Json, clock: Clock) -> tuple[Json, bool]:
        """Returns the answer, and whether the append is a repeat."""
        check_count(len(body["events"]), 1, RECORDS_MAX, "the events of an append")
        events = [checked_event(given) for given in body["events"]]
        sizes = [size_of(given) for given in body["events"]]
        check_count(sum(sizes), 0, BATCH_BYTES_MAX, "the bytes of an append")
        if body.get("skip_stored"):
            new, answer = select_new(events, self.events, clock.request_ms)
            if new:
                self._store([events[index] for index in new], [sizes[index] for index in new], clock)
            return answer, not new
        condition = body["condition"] or {}
        items = condition.get("fail_if_events_match", [])
        self.check_query(items)
        self.check_cursor(condition.get("after"), condition.get("history"))
        later = self.events[count_up_to(condition.get("after")) :]
        if earlier := next((event for event in later if event.id == events[0].id), None):
            return self._repeat(events, earlier, clock.request_ms), True
        check_condition(items, later)
        first = len(self.events)
        self._store(events, sizes, clock)
        return {"first": first, "last": len(self.events) - 1, "timestamp": self.events[first].timestamp}, False

    def _store(self, events: Sequence[Event], sizes: Sequence[int], clock: Clock) -> None:
        arrival_ms, timestamp = clock.stamp()
        for event, size in zip(events, sizes, strict=True):
            self._add(StoredEvent(**vars(event), position=len(self.events), timestamp=timestamp), size, arrival_ms)

    def _add(self, event: StoredEvent, size: int, arrival_ms: int) -> None:
        self.events.append(event)
        self.sizes.append(size)
        self.arrivals_ms.append(arrival_ms)

    def check_query(self, query: Query) -> None:
        check_query(query)
        if names_stream(query):
            raise invalid("only a query for a feed can name a `stream`: leave it out")

    def page(self, query: Query, parameters: Mapping[str, str]) -> Json:
        self.check_query(query)
        if "types" in parameters and not self.is_feed:
            raise invalid("only a feed has the filter `types`")
        if "since" in parameters and "state" in parameters:
            raise RefusalError(400, "bad_query", "`since` excludes `state`")
        if parameters.keys() & {"from_time", "until"} and parameters.keys() & {"state", "wait"}:
            raise RefusalError(400, "bad_query", "`from_time` and `until` exclude `state` and `wait`")
        after = -1 if parameters.get("after") == "-1" else position_in(parameters, "after")
        before = position_in(parameters, "before")
        # A page that only asks for a number of events is empty beyond the end.
        is_slice = "limit" in parameters and "history" not in parameters
        if not is_slice:
            self.check_cursor(after, parameters.get("history"))
        state = self._states.get(compact([parameters.get("state"), query]))
        start = count_up_to(state.position if state else after)
        end = len(self.events) if before is None else min(before, len(self.events))
        if (from_time := position_in(parameters, "from_time")) is not None:
            start = max(start, bisect_left(self.events, from_time, key=lambda event: event.timestamp))
        if (until := position_in(parameters, "until")) is not None:
            end = min(end, bisect_left(self.events, until, key=lambda event: event.timestamp))
        is_backwards = "backwards" in parameters
        positions = range(start, end)[:: -1 if is_backwards else 1]
        limit = min(int(parameters.get("limit", RECORDS_MAX)), LARGE_PAGE_EVENTS)
        events, is_full = self.first_batch(self.matching(query, positions), limit)
        has_more = is_full and events[-1].position != positions[-1]
        # Only a read that has sent -1, the position before the first event, gets it back.
        head = end - 1 if end or after == -1 else None
        if has_more and not is_backwards:
            head = events[-1].position
        following = events[-1].position if has_more else head
        if start > end and not is_backwards:
            following = start - 1
        page: Json = {
            "events": list(map(json_of, events)),
            "head": head,
            "next": following,
            "has_more": has_more,
            "oldest": 0,
            "history": self.history,
        }
        # The first append gives a stream its index, and thus an edition.
        if self.events or self.is_feed:
            page["edition"] = self._edition
            page["mark"] = self._erasures.mark
        if "since" in parameters:
            page["erased"] = self._erasures.since(parameters["since"])
        if state:
            page["state"] = {"position": state.position, "data": state.data}
        return page

    def save_state(self, body: Json) -> None:
        if body["edition"] != self._edition:
            raise RefusalError(409, "other_edition", "the stream has another `edition`, so the state was not saved")
        state = SavedState(body["query"], body["position"], body["data"])
        self._states[compact([body["name"], body["query"]])] = state

    def drop_states(self) -> None:
        self._states.clear()
        self._begin_edition([])

    def _begin_edition(self, erased: Iterable[int]) -> None:
        self._erasures.add(erased)
        self._edition = urandom(8).hex()

    def erase(self, body: Json) -> Json:
        events = [event for event in self.selected(body) if not event.erased]
        answer = {"records": len(events), "searched": len(self.events), "is_complete": True}
        if body["dry_run"]:
            named = {tag for item in body.get("query", []) for tag in item.get("tags", [])}
            types = Counter(event.type for event in events)
            tags = Counter(tag for event in events for tag in sorted(set(event.tags) - named))
            return (
                answer
                | first_counts(types, "types", "has_more_types")
                | first_counts(tags, "other_tags", "has_more_tags")
            )
        self.remove_content(events)
        return answer

    def remove_content(self, events: Sequence[StoredEvent]) -> None:
        for event in events:
            origin = {name: value for name, value in event.metadata.items() if name in FEED_KEYS}
            erased = replace(event, data=None, metadata={"leat-erased": "true", **origin}, erased=True)
            self.events[event.position] = erased
            self.sizes[event.position] = min(size_of(encode_event(erased)), BATCH_BYTES_MAX)
        if events:
            self._states = {key: state for key, state in self._states.items() if not any(map(state.covers, events))}
            self._begin_edition(event.position for event in events)

    def selected(self, erasure: Json) -> Iterator[StoredEvent]:
        if "positions" in erasure:
            positions = sorted(set(erasure["positions"]))
            check_count(len(erasure["positions"]), 1, RECORDS_MAX, "the positions of an erasure")
            if positions[-1] >= len(self.events):
                raise invalid(f"the stream has no position {positions[-1]}")
            return self.matching([{}], positions)
        self.check_query(erasure["query"])
        reaches_everybody = any(not item.get("tags") and not item.get("stream") for item in erasure["query"])
        if reaches_everybody and not erasure["confirm_all"] and not erasure["dry_run"]:
            matched = "event" if {} in erasure["query"] else "event of a type, because one of its items has no tag"
            remedy = "name a tag in each item, or, to erase all these events, set `confirm_all`"
            raise invalid(f"this query matches every {matched}: {remedy}")
        return self.matching(erasure["query"], range(len(self.events)))

    def check_cursor(self, after: int | None, history: str | None) -> None:
        if history not in (None, self.history):
            raise RefusalError(409, "other_history", "the stream has another `history`: read the events again")
        if count_up_to(after) > len(self.events):
            raise RefusalError(
                409, "beyond_end", f"`after` is {after}, but the stream has only {len(self.events)} positions"
            )

    def _repeat(self, events: Sequence[Event], first: StoredEvent, now_ms: int) -> Json:
        following = self.events[first.position : first.position + len(events)]
        stored = [event for event in following if event.timestamp == first.timestamp]
        has_same_ids = [event.id for event in events] == [event.id for event in stored]
        fact = f"the event at position {first.position} has the `id` of the first event"
        is_same = has_same_ids and all(map(is_same_event, events, stored))
        difference = other_due_time(events, stored, now_ms) if is_same else None
        if not is_same or (difference and not difference.has_fired):
            message = (
                f"{fact}, but the earlier append had other ids, types, tags, data or `due_at`. If this request is a "
                f"retry, its events are already stored. {ADVICE_FOR_RETRY}. To store new events or to move a timer, "
                "use a new id"
            )
            raise RefusalError(409, "id_in_use", message, position=first.position)
        if any(earlier.erased and event.data is not None for event, earlier in zip(events, stored, strict=True)):
            message = (
                f"{fact}, but the data of its append was erased and cannot be compared, so nothing was stored. If this "
                "request is a retry, keep the id, and let code that can run twice, such as a reaction, use "
                "append_skipping_stored. To store new data, use a new id"
            )
            raise RefusalError(409, "id_in_use", message, position=first.position, reason="erased")
        receipt: Json = {"first": first.position, "last": stored[-1].position, "timestamp": first.timestamp}
        if difference:
            receipt["warning"] = f"{fact}, but another `due_at`: {difference}"
            receipt["warning_details"] = [{"code": "other_due_time", "position": difference.stored.position}]
        return receipt


def is_match(query: Query, event: StoredEvent) -> bool:
    return any(matches(item, event) and item.get("stream") in (None, event.stream) for item in query)


def check_condition(items: Sequence[Json], events: Iterable[StoredEvent]) -> None:
    left = [item.get("tolerate", 0) for item in items]
    for event in events:
        for index, item in enumerate(items):
            left[index] -= matches({"types": item.get("types", ()), "tags": item.get("tags", ())}, event)
            if left[index] < 0:
                fact = f"the event at position {event.position} matches the condition"
                message = f"{fact}: read the events again, and decide again"
                raise RefusalError(412, "condition_failed", message, position=event.position)


def position_in(parameters: Mapping[str, str], name: str) -> int | None:
    if name not in parameters:
        return None
    if not parameters[name].isdecimal():
        raise RefusalError(400, "bad_query", f"`{name}` must be a position, got {parameters[name]}")
    return int(parameters[name])


def first_counts(counts: Counter[str], field: str, more_field: str) -> Json:
    first = list(counts.items())[:COUNTED_NAMES_MAX]
    return {field: dict(sorted(first)), more_field: len(first) < len(counts)}


def json_of(event: StoredEvent) -> Json:
    """An event as a page or a delivery has it."""
    found = {"position": event.position, "timestamp": event.timestamp, **encode_event(event)}
    if event.stream is not None:
        found |= {"stream": event.stream, "type": event.type or None}
    return found | {"erased": True} if event.erased else found
