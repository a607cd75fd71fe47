"""Sends HTTP requests on the connections of httpx2, or with a whole client of that library that a user has given.

The library is slow to import, so the first request imports it.
"""

import os
import zlib
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias
from urllib.parse import unquote, urlsplit

from ..common.runtime import Runtime
from ..errors import LeatError, NotSentError

if TYPE_CHECKING:
    import ssl

    import httpcore2
    import httpx2

HttpClient: TypeAlias = "httpx2.Client | httpx2.AsyncClient"
Connection: TypeAlias = "httpcore2.ConnectionInterface | httpcore2.AsyncConnectionInterface"

# Firewalls and load balancers forget idle connections, often without telling either end.
IDLE_SECONDS_MAX = 30
# Tells zlib to expect the header of gzip.
GZIP = 16 + zlib.MAX_WBITS


class Message(NamedTuple):
    """A request as it travels."""

    method: str
    target: str
    """The path from `/v1/` on, with the parameters."""
    headers: Mapping[str, str]
    body: bytes | None


class Response(NamedTuple):
    status: int
    text: str
    headers: Mapping[str, str]
    """They are found by their names in lower case."""
    was_repeated: bool = False
    """Whether the client of a user has sent the request before, with an outcome that nobody has seen."""


class Sender(Protocol):
    """The way to a store."""

    url: str

    async def send(self, message: Message) -> Response:
        """Sends a request once, and follows no redirect. Raises `NotSentError` or `LeatError` without a response."""

    async def close(self) -> None: ...


class CorePool:
    """Uses httpcore2, the lower layer of httpx2. The upper one would add a third to the time of each command.

    The pool of that library only makes the connections, because it would go through all of them twice for each request.
    """

    def __init__(self, url: str, timeout: float, runtime: Runtime, tls: "ssl.SSLContext | None") -> None:
        import httpcore2

        self.url = url
        self._runtime = runtime
        address = urlsplit(url)
        host = (address.hostname or "").encode("idna")
        self._base = httpcore2.URL(scheme=address.scheme, host=host, port=address.port, target=address.path)
        self._headers = {"Host": address.netloc.encode("idna").decode(), "accept-encoding": "gzip"}
        self._extensions = {"timeout": dict.fromkeys(["connect", "read", "write"], timeout)}
        proxy = proxy_for(url)
        self._route = f"{url} (through the proxy {proxy.url.origin})" if proxy else url
        kind = httpcore2.AsyncConnectionPool if runtime.is_async else httpcore2.ConnectionPool
        self._create_connection = kind(tls, proxy, keepalive_expiry=IDLE_SECONDS_MAX).create_connection
        # With a limit, reads that wait for events could keep all other requests from a connection.
        self._idle: list[Connection] = []

    async def send(self, message: Message) -> Response:
        import httpcore2

        try:
            response = await self._request(message)
            headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in response.headers}
            is_compressed = headers.get("content-encoding") == "gzip" and response.content
            body = zlib.decompress(response.content, GZIP) if is_compressed else response.content
        except (httpcore2.ConnectError, httpcore2.ConnectTimeout, httpcore2.ProxyError) as error:
            raise not_sent(self._route, error) from error
        except (
            httpcore2.NetworkError,
            httpcore2.TimeoutException,
            httpcore2.ProtocolError,
            OSError,
            zlib.error,
        ) as error:
            raise not_answered(self._route, error) from error
        return Response(response.status, body.decode(errors="replace"), headers)

    async def close(self) -> None:
        while connection := self._take_idle():
            await close(connection, self._runtime)

    async def _request(self, message: Message) -> "httpcore2.Response":
        import httpcore2

        base = self._base
        target = base.target + message.target.encode()
        url = httpcore2.URL(scheme=base.scheme, host=base.host, port=base.port, target=target)
        headers = list({**self._headers, **message.headers}.items())
        while connection := self._take_idle():
            if connection.has_expired():
                await close(connection, self._runtime)
                continue
            # The library raises this before it sends anything, if the server has closed the connection.
            with suppress(httpcore2.ConnectionNotAvailable):
                return await self._request_on(connection, message, url, headers)
        return await self._request_on(self._create_connection(base.origin), message, url, headers)

    async def _request_on(
        self, connection: Connection, message: Message, url: "httpcore2.URL", headers: list[tuple[str, str]]
    ) -> "httpcore2.Response":
        try:
            returned = connection.request(
                message.method, url, headers=headers, content=message.body, extensions=self._extensions
            )
            response: httpcore2.Response = await self._runtime.result(returned, "The request")
            return response
        finally:
            if connection.is_available():
                self._idle.append(connection)
            elif not connection.is_closed():
                await close(connection, self._runtime)

    def _take_idle(self) -> "Connection | None":
        # Another thread can take the last one at any time.
        try:
            return self._idle.pop()
        except IndexError:
            return None


class Sendings:
    """Counts how often the library sends one request. A transport or an `Auth` of the user can repeat it."""

    def __init__(self) -> None:
        self.count = 0

    def trace(self, step: str, details: Mapping[str, Any]) -> None:
        if step.endswith(".send_request_headers.started") and details["request"].method != b"CONNECT":
            self.count += 1

    async def trace_async(self, step: str, details: Mapping[str, Any]) -> None:
        self.trace(step, details)


class UsersPool:
    def __init__(self, url: str, timeout: float, runtime: Runtime, client: HttpClient) -> None:
        import httpx2

        kind = httpx2.AsyncClient if runtime.is_async else httpx2.Client
        if not isinstance(client, kind):
            wanted = f"an httpx2.{kind.__name__}, or a function that returns one"
            raise TypeError(f"http must be {wanted}, but is {client!r}")
        self.url = url
        self._timeout = timeout
        self._runtime = runtime
        self._client: HttpClient = client

    async def send(self, message: Message) -> Response:
        import httpx2

        url = httpx2.URL(self.url + message.target)
        sendings = Sendings()
        try:
            returned = self._client.request(
                message.method,
                url,
                # Parameters of the client would otherwise replace those in the URL.
                params=url.params if self._client.params else None,
                content=message.body,
                headers=message.headers,
                timeout=self._timeout,
                follow_redirects=False,
                extensions={"trace": sendings.trace_async if self._runtime.is_async else sendings.trace},
            )
            response: httpx2.Response = await self._runtime.result(returned, "The request")
        except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout, httpx2.ProxyError) as error:
            if sendings.count > 0:
                raise not_answered(self.url, error) from error
            raise not_sent(self.url, error) from error
        except (httpx2.RequestError, OSError) as error:
            raise not_answered(self.url, error) from error
        text = response.content.decode(errors="replace")
        return Response(response.status_code, text, response.headers, was_repeated=sendings.count > 1)

    async def close(self) -> None:
        await close(self._client, self._runtime)


async def close(closable: Any, runtime: Runtime) -> None:
    if runtime.is_async:
        await closable.aclose()
    else:
        closable.close()


def proxy_for(url: str) -> "httpcore2.Proxy | None":
    """The proxy that the variables of the environment name for an address."""
    # `urllib.request` is slow to import.
    if not any(name.lower().endswith("_proxy") for name in os.environ):
        return None
    from urllib.request import getproxies, proxy_bypass

    import httpcore2

    address = urlsplit(url)
    named = getproxies().get(address.scheme)
    host = address.hostname or ""
    # A proxy would take a loopback host for itself.
    # Only `netloc` has the port, and only `host` has an address of IPv6 without brackets.
    if not named or is_loopback(host) or proxy_bypass(address.netloc) or proxy_bypass(host):
        return None
    proxy = urlsplit(named if "://" in named else f"http://{named}")
    login = (unquote(proxy.username).encode(), unquote(proxy.password or "").encode()) if proxy.username else None
    return httpcore2.Proxy(f"{proxy.scheme}://{proxy.netloc.rpartition('@')[2]}", auth=login)


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def not_sent(url: str, cause: Exception) -> LeatError:
    return NotSentError(f"Leat at {url} cannot be reached: {cause!r}")


def not_answered(url: str, cause: Exception) -> LeatError:
    return LeatError(f"Leat at {url} has not answered: {cause!r}")
