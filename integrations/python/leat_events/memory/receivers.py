"""Calls the handler of a unit test, and reads its answer as Leat would."""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from ..common.bridges import run_awaiting, run_blocking
from ..common.runtime import Runtime
from ..http.api import Json
from ..reactions.answers import Answer
from ..reactions.calls import Call
from ..reactions.deliveries import complete, header_in, incoming_of
from ..reactions.handlers import SqsHandler, Webhook, seconds_within
from ..reactions.reactor import Reactor


class Recipient(NamedTuple):
    """A handler of this package, or any function."""

    handler: Callable[..., object]
    runtime: Runtime

    async def call_webhook(self, headers: dict[str, str], body: bytes) -> object:
        if not isinstance(self.handler, Webhook):
            return await complete(self.runtime, self.handler(headers, body), "The handler")
        request = incoming_of(headers, body)
        reactor = self.handler.reactor
        return await self._run(reactor, reactor.answer(request, Call(seconds_within(request.timeout))))

    async def send_message(self, message: Json) -> object:
        if not isinstance(self.handler, SqsHandler):
            return await complete(self.runtime, self.handler(message), "The handler")
        return await self._run(self.handler.reactor, self.handler.handle({"Records": [message]}, None))

    async def _run(self, reactor: Reactor, work: Coroutine[Any, Any, object]) -> object:
        if self.runtime.is_async:
            return await run_awaiting(reactor.runtime, work)
        return run_blocking(reactor.runtime, work)


class Outcome(NamedTuple):
    passed: Sequence[int]
    """The positions that will not come again."""
    has_failed: bool
    parked: int | None = None


def outcome_of(result: object, positions: Sequence[int], next_position: int) -> Outcome:
    """A header counts only if it names one of the positions. Timers do not come in the order of their positions."""
    if isinstance(result, Mapping) and result.get("batchItemFailures"):
        return Outcome([], has_failed=True)
    status, headers = status_and_headers(result)
    by_text: dict[str | None, int] = {str(position): position for position in positions}
    named = header_in(headers, "leat-next")
    unfinished = by_text.get(named)
    refusal = header_in(headers, "leat-refused")
    refused = by_text.get(refusal) if status == 422 else None
    if status < 300 and refusal is None and unfinished is None and named in (None, str(next_position)):
        return Outcome(positions, has_failed=False)
    if refused is not None:
        if named is not None and unfinished != refused:
            return Outcome([], has_failed=True)
        return Outcome(positions[: positions.index(refused) + 1], has_failed=False, parked=refused)
    passed = [] if unfinished is None else positions[: positions.index(unfinished)]
    return Outcome(passed, has_failed=status != 413 or not passed)


def status_and_headers(result: object) -> tuple[int, Mapping[str, str]]:
    """It knows the results of Lambda functions, and the responses of web frameworks and of their test clients."""
    if isinstance(result, Answer):
        return result.status, result.headers
    if isinstance(result, Mapping):
        return int(result.get("statusCode", 200)), result.get("headers") or {}
    headers = getattr(result, "headers", {})
    # A mock has every attribute.
    has_items = hasattr(type(headers), "items")
    return int(getattr(result, "status_code", 200)), headers if has_items else {}
