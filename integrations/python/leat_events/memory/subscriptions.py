"""A subscription to a stream in memory, and the signatures of its calls."""

import re
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Iterator
from itertools import takewhile
from os import urandom
from typing import NamedTuple

from ..events.due_time import describe_due_time, due_ms_of
from ..events.event_json import FEED_KEYS, origin_of
from ..events.routes import types_in
from ..http.api import RECORDS_MAX, Json, compact
from ..reactions.signatures import needing_cryptography
from .agenda import Agenda, Item
from .clock import Clock
from .limits import check_count, invalid
from .receivers import Outcome
from .stream import MemoryStream, json_of

MESSAGE_BYTES_MAX = 256 << 10
BODY_BYTES_MAX = 8 << 20
# Room for the fields of a body that surround its events.
ENVELOPE_BYTES = 512
PARK_AFTER_MAX = 10_000
DELAY_MS_MAX = 3_660 * 86_400_000
# Headers that Leat or the connection sets.
OWN_HEADER = (
    "connection|expect|host|keep-alive|te|trailer|transfer-encoding|upgrade|content-.*"
    "|webhook-.*|leat-attempt|leat-timeout-ms"
)
DEFAULT_TIMEOUT_MS = 30_000


class Call(NamedTuple):
    body: str
    positions: list[int]
    next_position: int
    attempt: int
    time_ms: int

    def as_message(self) -> Json:
        """The record that Lambda passes for a message of SQS."""
        return {
            "eventSource": "aws:sqs",
            "messageId": f"message-{self.positions[0] + 1}",
            "body": self.body,
            "attributes": {"ApproximateReceiveCount": str(self.attempt)},
        }


class MemorySubscription:
    """Its callers hold the lock of the store."""

    def __init__(self, basin: str, name: str, stream: MemoryStream, clock: Clock, body: Json) -> None:
        self._envelope = {"subscription_id": name, "basin": basin, "feed": stream.history, "history": stream.history}
        if body.get("when") == "due":
            self._envelope["when"] = "due"
        self._stream = stream
        self._clock = clock
        # The calls that have failed since an event was done.
        self._failures = 0
        # The time of its creation, last change or last call. No call is dated earlier.
        self._active_ms = clock.now_ms
        self._has_chosen_when = "when" in body
        given = {field: value for field, value in body.items() if field not in ("position", "history")}
        self.settings: Json = {"when": "arrival"} | given
        if stream.is_feed:
            del self.settings["stream"]
        start = body.get("position", len(stream.events))
        self.parked: list[int] = []
        """The positions of the events that the receiver has refused for good."""
        stream.check_cursor(None, body.get("history"))
        check_count(start, 0, len(stream.events), "`position`")
        check_settings(self.settings, stream)
        self._agenda = Agenda(stream, self.settings["when"], start, clock.now_ms)

    def change(self, body: Json) -> None:
        if "url" in body and self.settings.get("headers") and "headers" not in body:
            raise invalid("a new `url` needs the `headers` again, or `{}` to remove them")
        settings = {field: value for field, value in (self.settings | body).items() if value is not None}
        check_settings(settings, self._stream)
        self.settings = settings
        self._has_chosen_when |= "when" in body
        self._active_ms = self._clock.now_ms

    def describe(self) -> Json:
        description = self.settings | {"position": self._agenda.position(), "headers": None}
        return description | {"stops_at_timers": True} if self._types_that_stop() else description

    def check_not_stopped(self) -> None:
        """Fails if the next event is a timer that waits, and the subscription has not said when it wants timers."""
        first = next(iter(self._agenda.items()), None)
        if first is None or not self._arrival_ms_of(first) <= self._clock.now_ms < self._stop_ms_of(first):
            return
        due = describe_due_time(self._stop_ms_of(first))
        raise RuntimeError(
            f"The event at position {first.position} is a timer that is not due until {due}, and the subscription "
            f"{self._envelope['subscription_id']!r} has not chosen `when`, so it has stopped there. To get timers at "
            'once, subscribe with when="arrival". To get them at their due times, make a new subscription with '
            'when="due"'
        )

    def count_waiting(self) -> int:
        return len(self._agenda.items())

    def skip_others(self) -> None:
        """Passes the events that are due and do not match, as Leat does. A later query then holds only from there."""
        others = takewhile(lambda item: not self._matches(item), self._due_at(self._clock.now_ms))
        self._agenda.remove([item.position for item in others])

    def next_call_ms(self) -> int | None:
        """When Leat would have made the next call, if one is due. A failed call is repeated at the present time."""
        first = next(filter(self._matches, self._due_at(self._clock.now_ms)), None)
        if first is None:
            return None
        return self._clock.now_ms if self._failures else max(self._due_ms_of(first), self._active_ms)

    def begin_call(self, time_ms: int) -> Call:
        """Returns the call with the events that are due at the time of `next_call_ms`."""
        self._active_ms = time_ms
        due = (self._stream.events[item.position] for item in self._due_at(time_ms) if self._matches(item))
        is_queue = "queue" in self.settings
        events, _ = self._stream.first_batch(due, 1 if is_queue else self.settings.get("batch_events", RECORDS_MAX))
        bytes_max = min(
            self.settings.get("batch_bytes", BODY_BYTES_MAX), MESSAGE_BYTES_MAX if is_queue else BODY_BYTES_MAX
        )
        sent = fitting(map(json_of, events), bytes_max - ENVELOPE_BYTES)
        positions = [event["position"] for event in sent]
        next_position = len(self._stream.events) if "when" in self._envelope else positions[-1] + 1
        body = compact(self._envelope | {"next_position": next_position, "events": sent})
        return Call(body, positions, next_position, self._failures + 1, time_ms)

    def end_call(self, outcome: Outcome) -> None:
        if outcome.passed:
            self._agenda.remove(outcome.passed)
            self._failures = 0
        if outcome.parked is not None:
            self.parked.append(outcome.parked)
        if outcome.has_failed:
            self._failures += 1

    def headers(self, call: Call) -> dict[str, str]:
        """Those of a call, without its signature."""
        timeout_ms = self.settings.get("timeout_ms", DEFAULT_TIMEOUT_MS)
        return {
            **self.settings.get("headers", {}),
            "leat-timeout-ms": str(timeout_ms),
            "leat-attempt": str(call.attempt),
        }

    def _matches(self, item: Item) -> bool:
        return any(self._stream.matching(self.settings.get("query") or [{}], [item.position]))

    def _due_at(self, time_ms: int) -> Iterator[Item]:
        return takewhile(lambda item: self._due_ms_of(item) <= time_ms, self._agenda.items())

    def _due_ms_of(self, item: Item) -> int:
        return max(self._arrival_ms_of(item), self._stop_ms_of(item))

    def _arrival_ms_of(self, item: Item) -> int:
        delay_ms: int = self.settings.get("delay_ms", 0)
        return item.time_ms + delay_ms

    def _stop_ms_of(self, item: Item) -> int:
        """The due time of a timer at which the subscription stops, or else 0."""
        event = self._stream.events[item.position]
        if event.due_at is None or event.type not in self._types_that_stop() or not self._matches(item):
            return 0
        return due_ms_of(event.due_at, event.type)

    def _types_that_stop(self) -> list[str]:
        return [] if self._has_chosen_when else types_in(self.settings.get("query", []))


class Signer:
    """Signs with a key of its own, so that a test runs the real check of signatures."""

    def __init__(self) -> None:
        with needing_cryptography():
            from cryptography.hazmat.primitives.asymmetric import ed25519
        self._key = ed25519.Ed25519PrivateKey.generate()
        self._key_id = urandom(8).hex()

    def published_keys(self) -> Json:
        key = encode(self._key.public_key().public_bytes_raw())
        return {"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self._key_id, "x": key}]}

    def headers_for(self, body: bytes) -> dict[str, str]:
        # The receiver compares this time with the real clock.
        seconds = int(time.time())
        signature = encode(self._key.sign(f"{seconds}.".encode() + body))
        return {
            "content-type": "application/json",
            "webhook-signature": f"t={seconds},kid={self._key_id},ed25519={signature}",
        }


def fitting(events: Iterable[Json], room: int) -> list[Json]:
    """The first events that fit into this many bytes, and at least one. One that is larger becomes a reference."""
    batch: list[Json] = []
    size = 0
    for event in events:
        sent = reference_to(event) if len(compact(event).encode()) > room else event
        size += len(compact(sent).encode()) + 1
        if size > room and batch:
            break
        batch.append(sent)
    return batch


def reference_to(event: Json) -> Json:
    kept = {field: value for field, value in event.items() if field not in ("data", "data_base64", "metadata")}
    # As in Leat, a reference to a copy keeps the metadata that names the original.
    if origin := {name: value for name, value in origin_of(event).items() if name in FEED_KEYS}:
        kept["metadata"] = origin
    return kept | {"reference": True}


def check_settings(settings: Json, stream: MemoryStream) -> None:
    stream.check_query(settings.get("query", []))
    if stream.is_feed and settings.get("delay_ms"):
        raise invalid("a subscription of a feed has no `delay_ms`: give the events a `due_at` instead")
    if "url" in settings and not settings["url"].startswith(("https://", "http://")):
        raise invalid("the URL of the receiver must begin with https://")
    if "group_by_tag" in settings and not settings.get("queue", "").endswith(".fifo"):
        raise invalid("`group_by_tag` needs a `queue` whose name ends with `.fifo`")
    for name in settings.get("headers", {}):
        if "queue" in settings:
            raise invalid("only a subscription with a `url` has `headers`")
        if re.fullmatch(OWN_HEADER, name.lower()):
            raise invalid(f"`headers`: {name!r} is reserved for Leat and the connection")
    check_count(settings.get("delay_ms", 0), 0, DELAY_MS_MAX, "`delay_ms`")
    check_count(settings.get("batch_bytes", 4_096), 4_096, BODY_BYTES_MAX, "`batch_bytes`")
    check_count(settings.get("timeout_ms", 1_000), 1_000, 30_000, "`timeout_ms`")
    check_count(settings.get("batch_events", 1), 1, RECORDS_MAX, "`batch_events`")
    check_count(settings.get("park_after", 1), 1, PARK_AFTER_MAX, "`park_after`")


def encode(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")
