"""Calls the handler of a unit test, and reads its answer as Leat would."""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from ..common.bridges import run_awaiting, run_blocking
from ..common.runtime import Runtime
from ..http.api import Json
from ..reactions.calls import Call
from ..reactions.deliveries import complete, header_in, incoming_of
from ..reactions.handlers import SqsHandler, Webhook
from ..reactions.reactor import Answer, Reactor


class Recipient(NamedTuple):
    """A handler of this package, or any function."""

    handler: Callable[..., object]
    runtime: Runtime

    async def call_webhook(self, headers: dict[str, str], body: bytes) -> object:
        if not isinstance(self.handler, Webhook):
            return await complete(self.runtime, self.handler(headers, body), "The handler")
        request = incoming_of(headers, body)
        reactor = self.handler.reactor
        return await self._run(reactor, reactor.answer(request, Call(request.timeout)))

    async def send_message(self, message: Json) -> object:
        if not isinstance(self.handler, SqsHandler):
            return await complete(self.runtime, self.handler(message), "The handler")
        return await self._run(self.handler.reactor, self.handler.handle({"Records": [message]}, None))

    async def _run(self, reactor: Reactor, work: Coroutine[Any, Any, object]) -> object:
        if self.runtime.is_async:
            return await run_awaiting(reactor.runtime, work)
        return run_blocking(reactor.runtime, work)


def parked_by(result: object, positions: Sequence[int]) -> int | None:
    """The position that the result refuses for good. It raises an error for any other failure."""
    status, headers = status_and_headers(result)
    refused = header_in(headers, "leat-refused") if status == 422 else None
    for position in positions:
        if str(position) == refused:
            return position
    if status >= 300 or (isinstance(result, Mapping) and result.get("batchItemFailures")):
        raise RuntimeError(f"The handler has answered with a failure: {result!r}")
    return None


def status_and_headers(result: object) -> tuple[int, Mapping[str, str]]:
    """It knows the results of Lambda functions, and the responses of web frameworks and of their test clients."""
    if isinstance(result, Answer):
        return result.status, result.headers
    if isinstance(result, Mapping):
        return int(result.get("statusCode", 200)), result.get("headers") or {}
    return int(getattr(result, "status_code", 200)), getattr(result, "headers", {})
