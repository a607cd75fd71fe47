"""Runs the user's reactions for one webhook request (a *call*), or for some messages of SQS.

Leat keeps one position for a subscription, so a response can acknowledge only the events before the first unfinished
one. The reactor checks the signature, runs the events as `schedule` permits, and responds with that position and the
reason for stopping. It begins no reaction in the second half of the timeout, so that the running ones can finish. For
SQS, it returns the messages to redeliver. `handlers` adapts it to each platform.

Delivery is at least once: after a crash or a lost response, finished events come again. A retry can also arrive while a
reaction of the timed-out call still runs. Within one client, `calls` makes the retry wait for a limited time; in
another process, the two can overlap. See docs/design/handlers.md.
"""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, NamedTuple, TypedDict

from ..common.deferred import signature_of
from ..common.runtime import Background
from ..common.types import StoredEvent
from ..errors import LeatError
from ..events.annotations import check_annotation
from ..events.define import TypedReaction
from ..events.routes import Routes, log
from ..http.api import Json
from .answers import (
    Answer,
    Stop,
    answer,
    answer_to_failure,
    answer_to_progress,
    answer_to_unchecked,
    cause_of,
    is_outage_of_leat,
    is_unavailable,
)
from .calls import BusyError, Call, CallEndedError, CallOrder, Sending
from .deliveries import Incoming, OnExpired, Reception, complete, count_in, message_body
from .schedule import Failure, Progress, Schedule, keys_of, may_have_any_key
from .signatures import Signatures, parse
from .workers import Batch, Work, Workers

# The largest `batch_bytes` of a subscription.
BODY_BYTES_MAX = 8 << 20
# If a batch of this size has no key, `group_by_tag` is probably misspelt.
KEYLESS_EVENTS_MIN = 10


@dataclass(frozen=True)
class ReactionContext:
    """What a reaction gets beside its event. A test that calls a reaction itself can create one."""

    subscription: str
    is_resent: bool = False
    """Whether the event was parked, and now comes after later ones."""
    history: str | None = None
    """The history of the stream, to which the positions belong."""
    _call: Call = field(default_factory=lambda: Call(math.inf), repr=False, compare=False)
    attempt: int | None = field(default=None, compare=False, kw_only=True)
    """The number of this delivery attempt, counted from 1.

    It includes attempts during outages, and can be too low. It is `None` if a gateway drops `leat-attempt`.
    """

    @property
    def has_ended(self) -> bool:
        """Whether nobody waits for this call any more, so that its events will come again."""
        return self.seconds_left == 0

    @property
    def seconds_left(self) -> float | None:
        """The time limit for the reaction's own requests. It is `None` if the call has none."""
        self._call.is_watched = True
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


class WebhookOptions(HandlerOptions, total=False):
    concurrency: int | None
    """The most reactions that run at once for one subscription. By default, each stream keeps its order.

    Without it, they run one at a time, and those of a blocking client stay in the thread of the request.

    Each batch begins with one reaction at a time, and adds one for each success. Events begin in their order, so an
    event that waits for its key holds up all later ones. If keys must not delay each other, use a FIFO queue.
    """
    group_by_tag: str | None
    """Each tag that begins with this is a key. Events that share a key keep their order, as do all without a key."""


class Unfinished(NamedTuple):
    """The messages that SQS must send again, and the errors that are the reason."""

    messages: list[Mapping[str, Any]]
    errors: list[Exception]


class Receiver:
    """What the handlers of one client share, because a program may create one for each request."""

    def __init__(self, routes: Routes, signatures: Signatures) -> None:
        self.routes = routes
        self.signatures = signatures
        self.group_prefixes: dict[str, str | None] = {}
        """The `group_by_tag` of each queue to which this client has subscribed. A message does not name it."""
        self._orders: dict[str, CallOrder] = {}

    def for_stream(self, routes: Routes) -> "Receiver":
        """The receiver of another stream. The names of subscriptions are unique in a basin, so it shares the rest."""
        receiver = copy(self)
        receiver.routes = routes
        return receiver

    def order_of(self, subscription: str) -> CallOrder:
        return self._orders.setdefault(subscription, CallOrder(subscription, self.routes.api.runtime))


class Reactor:
    def __init__(
        self,
        receiver: Receiver,
        reactions: Reactions,
        options: WebhookOptions,
        end_thread: Callable[[], None] = lambda: None,
    ) -> None:
        """`end_thread` releases what reactions have left in a thread that the handler has started."""
        self.runtime = receiver.routes.api.runtime
        if not isinstance(reactions, Mapping) or not reactions:
            raise TypeError('A handler needs a dict with a function for each subscription, such as {"mails": mail}')
        for name, reaction in reactions.items():
            self._check_reaction(reaction, f"The reaction to {name!r}")
            check_annotation(receiver.routes, reaction, 0, f"The reaction to {name!r}")
        check_option_names("A handler", options, WebhookOptions)
        self._concurrency = options.get("concurrency")
        self._group_by_tag = options.get("group_by_tag")
        check_concurrency(self._concurrency, self._group_by_tag)
        self._end_thread = end_thread
        self._receiver = receiver
        self._reactions = dict(reactions)
        self._reception = Reception(
            receiver.routes,
            list(reactions),
            erased=options.get("erased"),
            lost=options.get("lost"),
            on_expired=options.get("on_expired"),
        )

    async def answer(self, request: Incoming, call: Call, *, is_request_thread: bool = True) -> Answer:
        """Checks the request of a webhook, and reacts to its events.

        Blocking reactions may rely on the thread of their request, so they stay in it unless `concurrency` is given.
        One that hangs there also holds up the answer.
        """
        try:
            if len(request.body) > BODY_BYTES_MAX:
                raise LeatError("The body of the request exceeds 8 MiB", code="too_large")
            await self._receiver.signatures.check(request.signature, request.body)
            envelope = self._reception.open(request.body)
        except Exception as error:  # noqa: BLE001 (it is logged or answered)
            return answer_to_unchecked(error)
        # Leat sends an empty batch to tell an unavailable receiver from a bad event.
        if not envelope["events"]:
            return answer(200, "")
        self._warn_without_keys(envelope)
        self._warn_about_one_stream(envelope)
        batch = Batch(envelope, call, request.attempt)
        schedule = Schedule(envelope["events"], self._concurrency or 1, self._group_by_tag)
        work = partial(self._run_in_order, request, batch, schedule)
        try:
            if is_request_thread and not self.runtime.is_async and self._concurrency is None:
                await work()
            else:
                await call.wait_for(self._start(work))
            return conclude(batch, schedule.progress)
        except BusyError as error:
            log.warning("A call of the subscription %r has begun no reaction. %s", envelope["subscription_id"], error)
            return answer(503, str(error))

    async def react_to_messages(self, messages: Sequence[Mapping[str, Any]], call: Call) -> Unfinished:
        """Runs the reactions for messages of SQS, and returns those that must be redelivered.

        It goes on after a failure. Otherwise good messages would follow a bad one into the dead-letter queue, untried.
        """
        unfinished = Unfinished([], [])
        failed_groups: set[str] = set()
        unavailable: set[str] = set()
        has_stopped = False

        async def handle(message: Mapping[str, Any]) -> bool:
            nonlocal has_stopped
            try:
                envelope = self._reception.open(message_body(message))
            except Exception as error:  # noqa: BLE001 (the message fails with it)
                log.error("A message of SQS has failed", exc_info=error)
                unfinished.errors.append(error)
                return False
            subscription = envelope["subscription_id"]
            if subscription in unavailable:
                return False
            self._warn_about_second_key(envelope)
            batch = Batch(envelope, call, count_in(attribute_of(message, "ApproximateReceiveCount")))
            try:
                for index in range(len(envelope["events"])):
                    await self._react(batch, index)
            except Exception as error:  # noqa: BLE001 (the message fails with it)
                batch.log_failure(index, error)
                unfinished.errors.append(error)
                if is_unavailable(cause_of(error)):
                    unavailable.add(subscription)
                # While Leat is unavailable, each further message would wait for the whole timeout.
                has_stopped = call.has_ended or is_outage_of_leat(cause_of(error))
                return False
            return True

        for message in messages:
            # A FIFO queue promises the order within a group.
            group = attribute_of(message, "MessageGroupId")
            if not has_stopped and group not in failed_groups and await handle(message):
                continue
            unfinished.messages.append(message)
            if group is not None:
                failed_groups.add(group)
        return unfinished

    def _warn_without_keys(self, envelope: Json) -> None:
        name, events = envelope["subscription_id"], envelope["events"]
        if self._group_by_tag is None or len(events) < KEYLESS_EVENTS_MIN:
            return
        if not any(keys_of(event, self._group_by_tag) for event in events):
            fact = f"No event in a batch of {name!r} has a tag that begins with {self._group_by_tag!r}"
            self._receiver.routes.warn_once(f"keys of {name}", f"{fact}, so they run one at a time. Check group_by_tag")

    def _warn_about_one_stream(self, envelope: Json) -> None:
        if self._group_by_tag is not None or self._concurrency in (None, 1):
            return
        if not all(keys_of(event, None) or may_have_any_key(event, None) for event in envelope["events"]):
            name = envelope["subscription_id"]
            fact = f"The events of {name!r} come from one stream, so they run one at a time"
            remedy = 'To use concurrency, add group_by_tag, such as "order:"'
            self._receiver.routes.warn_once(f"keys of {name}", f"{fact}. {remedy}")

    def _warn_about_second_key(self, envelope: Json) -> None:
        name = envelope["subscription_id"]
        prefix = self._receiver.group_prefixes.get(name)
        for event in envelope["events"]:
            if prefix is not None and len(keys_of(event, prefix)) > 1:
                fact = f"The event at position {event['position']} has several tags that begin with {prefix!r}"
                limit = f"A message of a FIFO queue has one group, so {name!r} keeps its order only for the first tag"
                remedy = "A webhook with concurrency and group_by_tag keeps the order for all"
                self._receiver.routes.warn_once(f"second key of {name}", f"{fact}. {limit}. {remedy}")

    async def _run_in_order(self, request: Incoming, batch: Batch, schedule: Schedule) -> None:
        order = self._receiver.order_of(batch.envelope["subscription_id"])
        signed_at, _, _ = parse(request.signature)
        with order.place_of(batch.call, Sending(int(signed_at), request.timeout)):
            await order.wait_for_earlier(batch.call)
            await Workers(batch, schedule, self._react, self._start).run()

    def _start(self, work: Work) -> Background[None]:
        async def run() -> None:
            try:
                await work()
            finally:
                if not self.runtime.is_async:
                    self._end_thread()

        running = run()
        try:
            return self.runtime.start(running)
        except RuntimeError as error:
            running.close()
            raise BusyError(f"The receiver cannot start a thread for a reaction: {error}") from error

    async def _react(self, batch: Batch, index: int) -> None:
        """Runs the reaction for one event of a batch.

        The event is fetched and decoded only now, so that a bad one does not fail those before it.
        """
        envelope, call, _ = batch
        call.raise_if_ended()
        delivery = await self._reception.resolve(envelope | {"events": [envelope["events"][index]]})
        attempt = batch.attempt_at(index)
        context = ReactionContext(delivery.subscription, delivery.is_resent, delivery.history, call, attempt=attempt)
        for event in delivery.events:
            call.raise_if_ended()
            result = self._reactions[delivery.subscription](event, context)
            await complete(self.runtime, result, f"The reaction to {delivery.subscription!r}")
            # The reaction may have given up at the end of the call, which promises that the event comes again.
            if call.is_watched:
                call.raise_if_ended()

    def _check_reaction(self, reaction: Reaction, what: str) -> None:
        if isinstance(reaction, TypedReaction):
            reaction = reaction.react
        if not callable(reaction):
            raise TypeError(f"{what} must be a function, but is {reaction!r}")
        if inspect.isgeneratorfunction(reaction) or inspect.isasyncgenfunction(reaction):
            raise TypeError(f"{what} has a yield, so a call would not run it")
        if inspect.iscoroutinefunction(reaction) and not self.runtime.is_async:
            raise TypeError(f"{what} is asynchronous, and EventStream cannot await it. Use AsyncEventStream")
        try:
            # A decorator may supply further arguments.
            signature_of(reaction, follow_wrapped=False).bind(None, None)
        except TypeError:
            raise TypeError(f"{what} must take two arguments, the event and its context") from None
        except ValueError:
            # Some built-in functions have no signature.
            return


def conclude(batch: Batch, progress: Progress) -> Answer:
    """Builds the response from the first unfinished event, and logs that event if the call has ended too early."""
    events = batch.envelope["events"]
    begun, done, failure = progress
    if done == len(events):
        return answer(200, "")
    stop = Stop(events[done]["position"], has_progress=done > 0, keeps_progress=batch.keeps_progress)
    if failure:
        return answer_to_failure(failure, stop)
    if not batch.call.has_ended:
        return answer_to_progress(stop)
    error = CallEndedError(f"The call has ended before the reaction has {'returned' if begun > done else 'begun'}")
    batch.log_failure(done, error)
    # If no reaction has begun, the response names no event. Leat would count that as a failure of the event.
    return answer_to_failure(Failure(error, is_late=True), stop) if begun else answer(504, str(error))


def attribute_of(message: Mapping[str, Any], name: str) -> str | None:
    """Returns an attribute of an SQS message. Lambda and boto3 spell the enclosing field differently."""
    attributes: Mapping[str, str] = message.get("attributes") or message.get("Attributes") or {}
    return attributes.get(name)


def check_option_names(handler: str, options: Mapping[str, object], kind: type) -> None:
    if unknown := sorted(options.keys() - kind.__annotations__.keys()):
        raise TypeError(f"{handler} has no option {unknown[0]!r}, only {', '.join(kind.__annotations__)}")


def check_concurrency(concurrency: int | None, group_by_tag: str | None) -> None:
    if concurrency is not None and (type(concurrency) is not int or concurrency < 1):
        raise ValueError(f"concurrency must be an int of at least 1, but is {concurrency!r}")
    if group_by_tag is not None and (not isinstance(group_by_tag, str) or not group_by_tag):
        raise TypeError(f'group_by_tag must be the start of a tag, such as "order:", but is {group_by_tag!r}')
