"""Turns the request of a webhook, or a message of SQS, into events."""

import json
import re
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from ..common.checks import check_choice, is_lazy
from ..common.runtime import Runtime
from ..common.surrogates import mended
from ..common.types import Cursor, StoredEvent
from ..errors import LeatError
from ..events.event_json import have_same_origin
from ..events.reference import guarded
from ..events.routes import ERASED_CHOICES, LOST_CHOICES, Routes, recovery_advice
from ..http.api import Json
from .subscriptions import check_name

Body = bytes | bytearray | memoryview | str

# The largest `timeout_ms` of a subscription. It applies if a gateway drops the header `leat-timeout-ms`.
UNNAMED_TIMEOUT_SECONDS = 30


class Headers(Protocol):
    """A dict, or the headers of a web framework."""

    def items(self) -> Iterable[tuple[Any, Any]]: ...


@dataclass(frozen=True)
class Delivery:
    """What one call or message of a subscription brings. Leat can send an event more than once."""

    events: list[StoredEvent]
    subscription: str
    is_resent: bool
    """Whether the event was parked. It then comes with its old position, and is no repeat."""
    history: str | None = field(default=None, compare=False)
    """The history of the stream, to which the positions belong."""


class Incoming(NamedTuple):
    """The request of a webhook."""

    signature: str | None
    timeout: float
    """The seconds for which Leat waits for the answer."""
    body: bytes
    attempt: int | None
    """The attempt number of the first event. It is `None` if a gateway drops the header."""


@dataclass(frozen=True)
class Gap:
    """Stands for events that were gone before they could be sent. They need not match the query."""

    subscription: str
    position: int
    """The position of the last of them."""
    count: int


OnExpired = Callable[[Gap], object]


class Reception:
    """What a receiver expects of a delivery."""

    def __init__(
        self,
        routes: Routes,
        subscription: str | Sequence[str],
        *,
        erased: str | None,
        lost: str | None,
        on_expired: OnExpired | None,
    ) -> None:
        if on_expired is not None and not callable(on_expired):
            raise TypeError(f"on_expired must be a function, but is {on_expired!r}")
        self._routes = routes
        several = subscription if isinstance(subscription, list | tuple) else [subscription]
        self._names = [check_name(name) for name in several]
        self._erased = check_choice(erased or routes.erased, ERASED_CHOICES, "erased")
        self._lost = check_choice(lost or routes.lost, LOST_CHOICES, "lost")
        self._on_expired = on_expired

    def open(self, body: bytes) -> Json:
        """Returns the parsed body, if it is from one of the subscriptions."""
        envelope = parse_envelope(body)
        name = envelope["subscription_id"]
        if envelope["basin"] != self._routes.basin or name not in self._names:
            fact = f"The delivery is from the subscription {name!r} of {envelope['basin']!r}"
            raise LeatError(f"{fact}, and not from {self._names} of {self._routes.basin!r}", code="other_subscription")
        return envelope

    async def resolve(self, envelope: Json) -> Delivery:
        """Reads the events that were too large to send, and applies the options for those without content."""
        name = envelope["subscription_id"]
        found = [await self._resolve(event) if event.get("reference") else event for event in envelope["events"]]
        present = [event for event in found if "expired" not in event]
        # A timer can wait for years, so its erasure is to be expected.
        erased = "skip" if envelope.get("when") == "due" else self._erased
        stored = self._routes.accepted(present, erased=erased, lost=self._lost)
        events = [guarded(self._routes.declarations.read(event)) for event in stored]
        for event in found:
            if "expired" in event:
                await self._report(Gap(name, event["position"], event["expired"]))
        # The position of a resent event can belong to an earlier history.
        history = envelope.get("parked_in") or envelope.get("history")
        return Delivery(events, name, envelope.get("resent", False), history)

    async def _report(self, gap: Gap) -> None:
        if self._on_expired is None:
            events = f"{gap.count} events up to position {gap.position} of {self._routes.name!r}"
            fact = f"{events} were gone before their delivery"
            last_resort = "To go on anyway, pass a function as on_expired, which leaves out the missing events"
            message = f"{fact}. {recovery_advice(self._routes.name)}. {last_resort}"
            raise LeatError(message, answer={"position": gap.position, "oldest": gap.position + 1}, code="events_gone")
        await complete(self._routes.api.runtime, self._on_expired(gap), "on_expired")

    async def _resolve(self, reference: Json) -> Json:
        """Reads an event that was too large to be sent."""
        position = reference["position"]
        gone = {"position": position, "expired": 1}
        try:
            after = Cursor(position - 1 if position else None, None)
            page = await self._routes.kept_page([{}], after, before=position + 1)
        except LeatError as error:
            if error.code == "events_gone":
                return gone
            raise
        # A delivery does not name its stream, so the position could belong to another event.
        # The placeholder of a repair need not have the time of its event.
        for event in page["events"]:
            if event.get("lost") or have_same_origin(event, reference):
                return dict(event)
        fact = f"The delivery refers to an event that {self._routes.name!r} does not have at position {position}"
        cause = "The subscription follows another stream, or this one was deleted or restored"
        raise LeatError(f"{fact}. {cause}", answer={"position": position}, code="other_history")


async def complete(runtime: Runtime, returned: object, what: str) -> object:
    """Does the work that a function of the user has returned. `what` names that function in an error."""
    # A coroutine function may return a further coroutine.
    while isinstance(returned, Awaitable):
        returned = await runtime.result(returned, what)
    if is_lazy(returned):
        fact = f"{what} has returned a generator or another lazy iterator, whose code has not run"
        raise TypeError(f"{fact}. Use a loop or a list, and no yield")
    # As from `[send(item) for item in items]`.
    for item in returned if isinstance(returned, list | tuple) else []:
        await complete(runtime, item, what)
    return returned


def parse_envelope(body: bytes) -> Json:
    parsed = None
    with suppress(ValueError, RecursionError):
        parsed = json.loads(mended(body.decode()))
    envelope = parsed if isinstance(parsed, dict) else {}
    if not {"subscription_id", "basin"} <= envelope.keys() or not isinstance(envelope.get("events"), list):
        raise LeatError("The body is not a delivery of a subscription of Leat", code="bad_delivery")
    if not all(
        isinstance(event, dict) and {"position", "type", "tags"} <= event.keys() for event in envelope["events"]
    ):
        fact = f"The subscription {envelope['subscription_id']!r} does not send events"
        raise LeatError(f'{fact}. Create it with subscribe, or with "format":"events"', code="bad_delivery")
    return envelope


def incoming_of(request: Headers, body: Body | None) -> Incoming:
    """Without a body, `request` is the event of a Lambda function."""
    if not hasattr(request, "items"):
        raise TypeError(f"receive needs the headers of the request as a mapping, but got a {type(request).__name__}")
    if body is not None:
        attempt = count_in(header_in(request, "leat-attempt"))
        return Incoming(header_in(request, "webhook-signature"), timeout_in(request), bytes_of(body), attempt)
    if not isinstance(request, Mapping) or not request.keys() & {"headers", "multiValueHeaders"}:
        raise TypeError(
            "receive needs headers and a body, or the Lambda event of an HTTP request. For SQS, call receive_sqs"
        )
    # A load balancer sends only one of these two fields.
    headers = request.get("headers") or request.get("multiValueHeaders") or {}
    content = bytes_of(request.get("body") or "")
    return incoming_of(headers, b64decode(content) if request.get("isBase64Encoded") else content)


def header_in(headers: Headers, wanted: str) -> str | None:
    # The second name is that in the environment of WSGI.
    names = wanted, f"http_{wanted.replace('-', '_')}"
    for name, value in headers.items():
        if text_of(name).lower() in names:
            return ",".join(map(text_of, value)) if isinstance(value, list | tuple) else text_of(value)
    return None


def timeout_in(headers: Headers) -> float:
    timeout_ms = count_in(header_in(headers, "leat-timeout-ms"))
    return timeout_ms / 1_000 if timeout_ms else UNNAMED_TIMEOUT_SECONDS


def count_in(text: str | None) -> int | None:
    """The number in a text, if it is whole and positive."""
    digits = re.fullmatch("[1-9][0-9]{0,8}", str(text))
    return int(digits[0]) if digits else None


def message_body(message: Mapping[str, Any] | str) -> bytes:
    """Takes a message of boto3, a record of a Lambda event, or the body of either."""
    if isinstance(message, str):
        return bytes_of(message)
    if isinstance(message, Mapping):
        for key in ["Body", "body"]:
            if key in message:
                return bytes_of(message[key])
    # The object of a resource of boto3 has attributes instead.
    elif hasattr(message, "body"):
        return bytes_of(message.body)
    examples = 'an element of event["Records"] or of response["Messages"]'
    raise TypeError(f"receive_sqs needs one message with its body, such as {examples}")


def bytes_of(body: Body) -> bytes:
    if isinstance(body, str):
        return body.encode(errors="surrogatepass")
    if not isinstance(body, bytes | bytearray | memoryview):
        raise TypeError(f"The body must be the bytes or text as they have arrived, but is a {type(body).__name__}")
    return bytes(body)


def text_of(value: object) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
