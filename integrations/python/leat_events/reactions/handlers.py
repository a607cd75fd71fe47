"""One handler for each platform: ASGI, WSGI, Django, Lambda and SQS.

Each raises an error at the arguments of another platform, which might send its failures with the status 200.
"""

import math
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from functools import partial
from http import HTTPStatus
from typing import Any, Unpack

from ..common.bridges import run_awaiting, run_blocking
from .answers import Answer
from .calls import Call
from .deliveries import Incoming, incoming_of, timeout_in
from .reactor import BODY_BYTES_MAX, HandlerOptions, Reactions, Reactor, Receiver, WebhookOptions, check_option_names
from .signatures import SIGNATURE_AGE_SECONDS_MAX, is_recent, needing_cryptography

# A handler keeps this much of Leat's time limit for the network, in both directions.
NETWORK_RESERVE_SECONDS = 1
# A function keeps this much of its own time for the answer.
LAMBDA_RESERVE_SECONDS = 0.5
# A Lambda event has one of these. Those of some emulators, and the first version of VPC Lattice, lack the first.
LAMBDA_FIELDS = {"requestContext", "httpMethod", "raw_path"}

AsgiMessage = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[AsgiMessage]]


class Webhook:
    def __init__(self, reactor: Reactor) -> None:
        # A missing package would otherwise fail only the first call.
        with needing_cryptography():
            import cryptography  # noqa: F401
        self.reactor = reactor
        # A loop does not keep its tasks alive.
        self._tasks: set[object] = set()

    def _answer(self, request: Incoming, call: Call) -> Answer:
        return run_blocking(self.reactor.runtime, self.reactor.answer(request, call))

    async def _await_answer(self, request: Incoming, call: Call) -> Answer:
        """A cancellation only ends the call. Later calls could not wait for the thread of a cancelled reaction."""
        import asyncio

        answering = self.reactor.answer(request, call, is_request_thread=False)
        task = asyncio.create_task(run_awaiting(self.reactor.runtime, answering))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            call.end()
            raise


class AsgiHandler(Webhook):
    """An application for ASGI. Starlette would take a function for an endpoint."""

    async def __call__(
        self, scope: AsgiMessage, receive: Receive, send: Callable[[AsgiMessage], Awaitable[None]]
    ) -> None:
        from ..common.async_runtime import running_loop

        if not isinstance(scope, Mapping) or scope.get("type") != "http":
            raise wrong_arguments("asgi_handler", "the scope of an HTTP request")
        arrived_at = time.monotonic()
        body = await receive_body(receive)
        if body is None:
            return
        request = incoming_of(dict(scope["headers"]), body)
        seconds = seconds_within(request.timeout) - (time.monotonic() - arrived_at)
        # Mangum passes on the context of Lambda.
        call = Call(min(seconds, seconds_of(scope.get("aws.context"))))
        watch = running_loop().create_task(end_at_disconnect(call, receive))
        try:
            answer = await self._await_answer(request, call)
        finally:
            watch.cancel()
        headers = [(name.encode(), value.encode()) for name, value in headers_of(answer)]
        await send({"type": "http.response.start", "status": answer.status, "headers": headers})
        await send({"type": "http.response.body", "body": answer.body})


class WsgiHandler(Webhook):
    """An application for WSGI."""

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
        if not isinstance(environ, Mapping) or "wsgi.input" not in environ or not callable(start_response):
            raise wrong_arguments("wsgi_handler", "the environment of a request and start_response")
        call = Call(seconds_within(timeout_in(environ)), partial(is_closed, environ))
        length = str(environ.get("CONTENT_LENGTH", ""))
        # Without a length, a read would wait for more, unless the server ends the input.
        unnamed = math.inf if environ.get("wsgi.input_terminated") else 0
        body = read_body(environ["wsgi.input"].read, int(length) if length.isdecimal() else unnamed)
        answer = self._answer(incoming_of(environ, body), call)
        start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", headers_of(answer))
        return [answer.body]


class DjangoHandler(Webhook):
    """Makes a view, because Django cannot route to an application."""

    def as_view(self) -> Callable[..., Any]:
        from django.db import connections, transaction
        from django.views.decorators.csrf import csrf_exempt

        def view(request: Any) -> Any:
            return self._response_of(self._answer(*self._call_of(request)))

        async def async_view(request: Any) -> Any:
            return self._response_of(await self._await_answer(*self._call_of(request)))

        marked: Callable[..., Any] = async_view if self.reactor.runtime.is_async else view
        # A failure must not roll back the earlier reactions, which the answer may report as done.
        for alias in connections:
            marked = transaction.non_atomic_requests(alias)(marked)
        exempt: Callable[..., Any] = csrf_exempt(marked)
        # This is what `login_not_required` does, which Django has only from 5.1 on.
        vars(exempt)["login_required"] = False
        return exempt

    def _call_of(self, request: Any) -> tuple[Incoming, Call]:
        if not hasattr(request, "META"):
            raise wrong_arguments("django_handler", "a request of Django")
        call = Call(seconds_within(timeout_in(request.headers)), partial(is_closed, request.META))
        # Django limits `body` to less than a batch can have.
        return incoming_of(request.headers, read_body(request.read, math.inf)), call

    def _response_of(self, answer: Answer) -> Any:
        from django.http import HttpResponse

        response = HttpResponse(answer.body, status=answer.status, headers=answer.headers)
        # Django would log a warning for each answer that only asks for another call.
        vars(response)["_has_been_logged"] = answer.status == 413 and "leat-next" in answer.headers
        return response


class LambdaHandler(Webhook):
    """A Lambda function behind a URL, gateway or load balancer."""

    def __call__(self, event: Mapping[str, Any], context: object = None) -> dict[str, Any]:
        if not isinstance(event, Mapping) or LAMBDA_FIELDS.isdisjoint(event):
            raise wrong_arguments("lambda_handler", "the Lambda event of a function URL, gateway or load balancer")
        request = incoming_of(event, None)
        seconds = min(seconds_within(request.timeout) - age_of(event.get("requestContext") or {}), seconds_of(context))
        status, headers, body = self._answer(request, Call(seconds))
        result = {"statusCode": status, "headers": headers, "body": body.decode(), "isBase64Encoded": False}
        if event.get("headers"):
            return result
        # A load balancer reads only the form of headers that it has sent.
        return result | {"multiValueHeaders": {name: [value] for name, value in headers.items()}}


class SqsHandler:
    """A Lambda function that a queue triggers."""

    def __init__(self, reactor: Reactor, *, reports: bool) -> None:
        if not isinstance(reports, bool):
            raise TypeError(f"report_batch_item_failures must be True or False, but is {reports!r}")
        self.reactor = reactor
        self._reports = reports

    def __call__(self, event: Mapping[str, Any], context: object = None) -> dict[str, Any] | None:
        return run_blocking(self.reactor.runtime, self.handle(event, context))

    async def handle(self, event: Mapping[str, Any], context: object) -> dict[str, Any] | None:
        records = event.get("Records") if isinstance(event, Mapping) else None
        if not isinstance(records, list):
            raise wrong_arguments("sqs_handler", "a Lambda event with Records")
        messages, errors = await self.reactor.react_to_messages(records, Call(seconds_of(context)))
        ids = [message.get("messageId") for message in messages]
        # If no message has succeeded, an error repeats the same ones, and also shows in the metrics of the function.
        can_report = self._reports and all(ids) and len(messages) < len(records)
        if errors and not can_report:
            raise errors[0]
        return {"batchItemFailures": [{"itemIdentifier": found} for found in ids]} if self._reports else None


class Handlers:
    """The methods of both clients that return a handler.

    A handler calls `reaction(event, context)` for each event of the subscription with its name, one after the other.
    With `concurrency`, a webhook runs several at once, in threads or tasks. Events keep their order if they share a key
    of `group_by_tag`, or without that option, a stream.
    If a reaction raises an error, the handler logs it and answers so that the event comes again.
    """

    _receiver: Receiver

    def asgi_handler(self, reactions: Reactions, **options: Unpack[WebhookOptions]) -> Callable[..., Any]:
        """Returns a webhook for FastAPI and others. The reactions of a blocking client run in a thread.

        Raises `TypeError` for an unknown option or an unfit reaction.

        Example:
            app.add_route("/hook", shop.asgi_handler({"mails": send_mail}), methods=["POST"])
        """
        return AsgiHandler(Reactor(self._receiver, reactions, options))

    def wsgi_handler(self, reactions: Reactions, **options: Unpack[WebhookOptions]) -> WsgiHandler:
        """Returns a webhook for Flask and others. Raises `TypeError` for an unknown option or an unfit reaction."""
        return WsgiHandler(Reactor(self._receiver, reactions, options))

    def django_handler(self, reactions: Reactions, **options: Unpack[WebhookOptions]) -> Callable[..., Any]:
        """Returns a webhook as a view of Django, which is asynchronous if the client is.

        Raises `TypeError` for an unknown option or an unfit reaction.
        """
        return DjangoHandler(Reactor(self._receiver, reactions, options, close_django_connections)).as_view()

    def lambda_handler(self, reactions: Reactions, **options: Unpack[WebhookOptions]) -> LambdaHandler:
        """Returns a webhook for a Lambda function behind a URL, gateway or load balancer.

        Raises `TypeError` for an unknown option or an unfit reaction.
        """
        return LambdaHandler(Reactor(self._receiver, reactions, options))

    def sqs_handler(
        self, reactions: Reactions, *, report_batch_item_failures: bool = False, **options: Unpack[HandlerOptions]
    ) -> SqsHandler:
        """Returns a Lambda handler for a queue. If a reaction fails, it tries the other messages, and then raises.

        With `report_batch_item_failures`, it returns the failed messages instead. **A trigger without
        `ReportBatchItemFailures` deletes them.**

        Raises `TypeError` for an unknown option or an unfit reaction.
        """
        check_option_names("sqs_handler", options, HandlerOptions)
        reactor = Reactor(self._receiver, reactions, {**options, "concurrency": None, "group_by_tag": None})
        return SqsHandler(reactor, reports=report_batch_item_failures)


def close_django_connections() -> None:
    """Django closes only the connections of a request's own thread."""
    from django.db import connections

    connections.close_all()


def wrong_arguments(handler: str, needed: str) -> TypeError:
    remedy = "The README of leat-events has the line for each framework. With other objects, call receive"
    return TypeError(f"{handler} needs {needed}. {remedy}")


def headers_of(answer: Answer) -> list[tuple[str, str]]:
    return [*answer.headers.items(), ("content-length", str(len(answer.body)))]


async def receive_body(receive: Receive) -> bytes | None:
    """It stops when the body is too large, and returns `None` if the connection has closed."""
    body = bytearray()
    while len(body) <= BODY_BYTES_MAX:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        body += message.get("body", b"")
        if not message.get("more_body"):
            break
    return bytes(body)


async def end_at_disconnect(call: Call, receive: Receive) -> None:
    message = await receive()
    if message["type"] == "http.disconnect":
        call.end()


def read_body(read: Callable[[int], bytes], length: float) -> bytes:
    """It stops when the body is too large."""
    wanted = int(min(length, BODY_BYTES_MAX + 1))
    body = bytearray()
    while len(body) < wanted and (part := read(wanted - len(body))):
        body += part
    return bytes(body)


def is_closed(environ: Mapping[str, Any]) -> bool:
    """WSGI does not tell whether the connection has closed, but two common servers pass their socket."""
    import select
    import socket

    connection = environ.get("gunicorn.socket") or environ.get("werkzeug.socket")
    if connection is None:
        return False
    try:
        readable, _, _ = select.select([connection], [], [], 0)
        return bool(readable) and connection.recv(1, socket.MSG_PEEK) == b""
    except ConnectionError:
        return True
    except (OSError, ValueError):
        # A socket with TLS or with a high number cannot be asked this way.
        return False


def seconds_of(context: object) -> float:
    """The time that a Lambda function has for reactions."""
    remaining_ms = getattr(context, "get_remaining_time_in_millis", None)
    if remaining_ms is None:
        return math.inf
    return without_reserve(remaining_ms() / 1_000, LAMBDA_RESERVE_SECONDS)


def seconds_within(timeout: float) -> float:
    """The time for reactions if Leat waits this long."""
    return without_reserve(timeout, NETWORK_RESERVE_SECONDS)


def without_reserve(seconds: float, reserve: float) -> float:
    """A reserve takes at most a tenth of the time."""
    return seconds - min(reserve, seconds / 10)


def age_of(request_context: Mapping[str, Any]) -> float:
    """The seconds since the gateway has got the request, which include a cold start."""
    arrived_at = float(request_context.get("timeEpoch") or request_context.get("requestTimeEpoch") or 0) / 1_000
    # A time that no valid signature has comes from a sample event, or has another unit.
    return time.time() - arrived_at if is_recent(arrived_at, SIGNATURE_AGE_SECONDS_MAX) else 0
