"""Runs reactions, and turns their outcomes into answers. It knows no platform."""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Literal, NamedTuple, TypedDict

from ..common.types import StoredEvent
from ..errors import LeatError, UnknownOutcomeError
from ..events.annotations import check_annotation
from ..events.routes import Routes, log
from ..http.api import Json
from .calls import BusyError, Call, CallOrder, Sending
from .deliveries import Incoming, OnExpired, Reception, complete, message_body
from .signatures import Signatures, parse

# The largest `batch_bytes` of a subscription.
BODY_BYTES_MAX = 8 << 20
# The statuses for requests that are not from an own subscription.
REFUSALS = {"bad_delivery": 400, "bad_signature": 401, "other_subscription": 403, "too_large": 413}
TEXT = {"content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff"}


class BadEventError(Exception):
    """A reaction, or `apply` of a view, raises this if its event will never work.

    Leat parks the event, and a view sets it aside. Both go on with the next.
    """


class UnavailableError(Exception):
    """A reaction raises this if no event can work for now. Leat repeats the call, and parks nothing."""

    def __init__(self, *arguments: object, retry_after: timedelta | float | None = None) -> None:
        """`retry_after` is the pause before the next call of a webhook. By default, it doubles up to a minute."""
        super().__init__(*arguments)
        seconds = retry_after.total_seconds() if isinstance(retry_after, timedelta) else retry_after
        # A wrong pause must not turn the outage into a failure of the event.
        self.retry_after = seconds if isinstance(seconds, int | float) and 0 < seconds < math.inf else None


@dataclass(frozen=True)
class ReactionContext:
    """What a reaction gets beside its event. A test that calls a reaction itself can create one."""

    subscription: str
    is_resent: bool = False
    """Whether the event was parked, and now comes after later ones."""
    history: str | None = None
    """The history of the stream, to which the positions belong. Leat 0.1.4 sends none."""
    _call: Call = field(default_factory=lambda: Call(math.inf), repr=False, compare=False)

    @property
    def has_ended(self) -> bool:
        """Whether nobody waits for this call any more, so that its events will come again."""
        return self._call.has_ended

    @property
    def seconds_left(self) -> float | None:
        """The time limit for the reaction's own requests. It is `None` if the call has none."""
        seconds = self._call.seconds_left
        return None if seconds == math.inf else seconds


Reaction = Callable[[StoredEvent, ReactionContext], object]
Reactions = Mapping[str, Reaction]
"""A function for the name of each subscription. It can get an event more than once."""


class HandlerOptions(TypedDict, total=False):
    """What a handler does with events that have no content. They are the options of `receive`."""

    erased: Literal["error", "deliver", "skip"] | None
    lost: Literal["error", "skip"] | None
    on_expired: OnExpired | None


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class Unfinished(NamedTuple):
    """The messages that SQS must send again, and the errors that are the reason."""

    messages: list[Mapping[str, Any]]
    errors: list[Exception]


class Receiver:
    """What the handlers of one client share, because a program may create one for each request."""

    def __init__(self, routes: Routes, signatures: Signatures) -> None:
        self.routes = routes
        self.signatures = signatures
        self._orders: dict[str, CallOrder] = {}

    def order_of(self, subscription: str) -> CallOrder:
        return self._orders.setdefault(subscription, CallOrder(subscription, self.routes.api.runtime))


class Reactor:
    def __init__(self, receiver: Receiver, reactions: Reactions, options: HandlerOptions) -> None:
        self.runtime = receiver.routes.api.runtime
        if not isinstance(reactions, Mapping) or not reactions:
            raise TypeError('A handler needs a dict with a function for each subscription, such as {"mails": mail}')
        for name, reaction in reactions.items():
            self._check_reaction(reaction, f"The reaction to {name!r}")
            check_annotation(receiver.routes, reaction, 0, f"The reaction to {name!r}")
        if unknown := sorted(options.keys() - HandlerOptions.__annotations__.keys()):
            raise TypeError(f"A handler has no option {unknown[0]!r}, only erased, lost and on_expired")
        self._receiver = receiver
        self._reactions = dict(reactions)
        self._reception = Reception(
            receiver.routes,
            list(reactions),
            erased=options.get("erased"),
            lost=options.get("lost"),
            on_expired=options.get("on_expired"),
        )

    async def answer(self, request: Incoming, call: Call) -> Answer:
        """Checks the request of a webhook, and reacts to its events."""
        try:
            if len(request.body) > BODY_BYTES_MAX:
                raise LeatError("The body of the request exceeds 8 MiB", code="too_large")
            await self._receiver.signatures.check(request.signature, request.body)
            envelope = self._reception.open(request.body)
        except Exception as error:  # noqa: BLE001 (it is logged or answered)
            return answer_to_unchecked(error)
        # With such a batch, Leat asks whether the receiver is there at all.
        if not envelope["events"]:
            return answer(200, "")
        subscription = envelope["subscription_id"]
        order = self._receiver.order_of(subscription)
        signed_at, _, _ = parse(request.signature)
        begun: list[int] = []
        try:
            with order.place_of(call, Sending(int(signed_at), request.timeout)):
                await order.wait_for_earlier(call)
                await self._react(envelope, call, begun)
        except BusyError as error:
            return answer(503, str(error))
        except Exception as error:  # noqa: BLE001 (it is logged and answered)
            log.error("The reaction to the subscription %r has failed", subscription, exc_info=error)
            # A 504 lets Leat halve a batch that takes too long. That cannot help if an outage stops its first event.
            if call.has_ended and (len(begun) > 1 or not is_outage(cause_of(error))):
                return answer(504, text_of(error))
            return answer_to_failure(error, begun[-1] if begun else None)
        return answer(200, "")

    async def react_to_messages(self, messages: Sequence[Mapping[str, Any]], call: Call) -> Unfinished:
        """Goes on after a failure. Otherwise good messages would follow a bad one into the dead letters, untried."""
        unfinished = Unfinished([], [])
        failed_groups: set[str] = set()
        unavailable: set[str] = set()
        has_stopped = False

        async def handle(message: Mapping[str, Any]) -> bool:
            nonlocal has_stopped
            subscription = ""
            try:
                envelope = self._reception.open(message_body(message))
                subscription = envelope["subscription_id"]
                if subscription in unavailable:
                    return False
                await self._react(envelope, call, [])
            except Exception as error:  # noqa: BLE001 (the handler logs or raises it)
                unfinished.errors.append(error)
                if is_unavailable(cause_of(error)):
                    unavailable.add(subscription)
                # Without Leat, each further message would wait for the whole time limit.
                has_stopped = call.has_ended or is_outage_of_leat(cause_of(error))
                return False
            return True

        for message in messages:
            # A FIFO queue promises the order within a group.
            group = (message.get("attributes") or {}).get("MessageGroupId")
            if not has_stopped and group not in failed_groups and await handle(message):
                continue
            unfinished.messages.append(message)
            if group is not None:
                failed_groups.add(group)
        return unfinished

    async def _react(self, envelope: Json, call: Call, begun: list[int]) -> None:
        """`begun` gets the position of each event before its reaction."""
        call.raise_if_ended()
        delivery = await self._reception.resolve(envelope)
        context = ReactionContext(delivery.subscription, delivery.is_resent, delivery.history, call)
        for event in delivery.events:
            call.raise_if_ended()
            begun.append(event.position)
            result = self._reactions[delivery.subscription](event, context)
            await complete(self.runtime, result, f"The reaction to {delivery.subscription!r}")

    def _check_reaction(self, reaction: Reaction, what: str) -> None:
        if not callable(reaction):
            raise TypeError(f"{what} must be a function, but is {reaction!r}")
        if inspect.isgeneratorfunction(reaction) or inspect.isasyncgenfunction(reaction):
            raise TypeError(f"{what} has a yield, so a call would not run it")
        if inspect.iscoroutinefunction(reaction) and not self.runtime.is_async:
            raise TypeError(f"{what} is asynchronous, and EventStream cannot await it. Use AsyncEventStream")
        try:
            # A decorator may supply further arguments.
            inspect.signature(reaction, follow_wrapped=False).bind(None, None)
        except TypeError:
            raise TypeError(f"{what} must take two arguments, the event and its context") from None
        except ValueError:
            # Some built-in functions have no signature.
            return


def answer(status: int, text: str, headers: Mapping[str, str] | None = None) -> Answer:
    return Answer(status, {**TEXT, **(headers or {})}, text.encode(errors="replace"))


def answer_to_unchecked(error: Exception) -> Answer:
    if isinstance(error, LeatError) and error.status is None and error.code in REFUSALS:
        return answer(REFUSALS[error.code], str(error))
    log.error("The request of a webhook could not be checked", exc_info=error)
    # The caller can be anybody, so it does not get the cause.
    return answer(503, "The request could not be checked. The log of the receiver has the cause")


def answer_to_failure(error: Exception, position: int | None) -> Answer:
    """`position` is that of the event whose reaction has raised the error, if one has."""
    cause = cause_of(error)
    text = text_of(cause)
    if isinstance(cause, BadEventError) and position is not None:
        return answer(422, text, {"leat-refused": str(position)})
    if isinstance(cause, UnavailableError) and cause.retry_after is not None:
        return answer(503, text, {"retry-after": str(math.ceil(cause.retry_after))})
    # After a 503, Leat neither halves the batch nor parks an event.
    return answer(503 if is_outage(cause) else 500, text)


def cause_of(error: Exception) -> Exception:
    """A task group wraps the errors of its tasks. The one that blames the event least decides."""
    if not isinstance(error, ExceptionGroup):
        return error
    causes = map(cause_of, error.exceptions)
    return min(causes, key=lambda cause: (not is_outage(cause), isinstance(cause, BadEventError)))


def text_of(error: Exception) -> str:
    return str(error) or type(error).__name__


def is_outage(error: Exception) -> bool:
    return is_unavailable(error) or is_outage_of_leat(error)


def is_unavailable(error: Exception) -> bool:
    """Another deployment can read an event of an unknown version, so that event is not at fault."""
    return isinstance(error, UnavailableError) or (isinstance(error, LeatError) and error.code == "unknown_version")


def is_outage_of_leat(error: Exception) -> bool:
    """Whether the client could not use Leat, so that the event is not at fault."""
    failure = error.__cause__ if isinstance(error, UnknownOutcomeError) else error
    if not isinstance(failure, LeatError):
        return False
    is_for_later = failure.code in ("closed", "other_edition", "redirect")
    return failure.is_temporary() or failure.status == 401 or is_for_later
