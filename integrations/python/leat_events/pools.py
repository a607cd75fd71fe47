"""Sends HTTP requests with the pool of httpx2, or with a whole client of that library that a user has given.

The library is slow to import, so the first request imports it.
"""

import os
import zlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias
from urllib.parse import unquote, urlsplit

from .errors import LeatError, NotSentError
from .runtime import Runtime

if TYPE_CHECKING:
    import ssl

    import httpcore2
    import httpx2

HttpClient: TypeAlias = "httpx2.Client | httpx2.AsyncClient"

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


class Sender(Protocol):
    """The way to a store."""

    url: str

    async def send(self, message: Message) -> Response:
        """Sends a request once, and follows no redirect. Raises `NotSentError` or `LeatError` without a response."""

    async def close(self) -> None: ...


class CorePool:
    """Uses httpcore2, the lower layer of httpx2. The upper one would add a third to the time of each command."""

    def __init__(self, url: str, timeout: float, runtime: Runtime, tls: "ssl.SSLContext | None") -> None:
        import httpcore2

        self.url = url
        self._runtime = runtime
        self._address = urlsplit(url)
        self._host = (self._address.hostname or "").encode("idna")
        self._headers = {"Host": self._address.netloc.encode("idna").decode(), "accept-encoding": "gzip"}
        self._extensions = {"timeout": dict.fromkeys(["connect", "read", "write", "pool"], timeout)}
        kind = httpcore2.AsyncConnectionPool if runtime.is_async else httpcore2.ConnectionPool
        # With a limit, reads that wait for events could keep all other requests from a connection.
        self._pool = kind(tls, proxy_for(url), max_connections=None, keepalive_expiry=IDLE_SECONDS_MAX)

    async def send(self, message: Message) -> Response:
        import httpcore2

        address = self._address
        target = address.path + message.target
        url = httpcore2.URL(scheme=address.scheme, host=self._host, port=address.port, target=target)
        try:
            returned = self._pool.request(
                message.method,
                url,
                headers=[*self._headers.items(), *message.headers.items()],
                content=message.body,
                extensions=self._extensions,
            )
            response: httpcore2.Response = await self._runtime.result(returned, "The request")
            headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in response.headers}
            is_compressed = headers.get("content-encoding") == "gzip" and response.content
            body = zlib.decompress(response.content, GZIP) if is_compressed else response.content
        except (httpcore2.ConnectError, httpcore2.ConnectTimeout, httpcore2.ProxyError) as error:
            raise not_sent(self.url, error) from error
        except (
            httpcore2.NetworkError,
            httpcore2.TimeoutException,
            httpcore2.ProtocolError,
            OSError,
            zlib.error,
        ) as error:
            raise not_answered(self.url, error) from error
        return Response(response.status, body.decode(errors="replace"), headers)

    async def close(self) -> None:
        await close(self._pool, self._runtime)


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

        try:
            returned = self._client.request(
                message.method,
                self.url + message.target,
                content=message.body,
                headers=message.headers,
                timeout=self._timeout,
                follow_redirects=False,
            )
            response: httpx2.Response = await self._runtime.result(returned, "The request")
        except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout, httpx2.ProxyError) as error:
            raise not_sent(self.url, error) from error
        except (httpx2.RequestError, OSError) as error:
            raise not_answered(self.url, error) from error
        return Response(response.status_code, response.content.decode(errors="replace"), response.headers)

    async def close(self) -> None:
        await close(self._client, self._runtime)


async def close(pool: Any, runtime: Runtime) -> None:
    if runtime.is_async:
        await pool.aclose()
    else:
        pool.close()


def proxy_for(url: str) -> "httpcore2.Proxy | None":
    """The proxy that the variables of the environment name for an address."""
    # `urllib.request` is slow to import.
    if not any(name.lower().endswith("_proxy") for name in os.environ):
        return None
    from urllib.request import getproxies, proxy_bypass

    import httpcore2

    address = urlsplit(url)
    named = getproxies().get(address.scheme)
    if not named or proxy_bypass(address.netloc):
        return None
    proxy = urlsplit(named if "://" in named else f"http://{named}")
    login = (unquote(proxy.username).encode(), unquote(proxy.password or "").encode()) if proxy.username else None
    return httpcore2.Proxy(f"{proxy.scheme}://{proxy.netloc.rpartition('@')[2]}", auth=login)


def not_sent(url: str, cause: Exception) -> LeatError:
    return NotSentError(f"Leat at {url} cannot be reached: {cause!r}")


def not_answered(url: str, cause: Exception) -> LeatError:
    return LeatError(f"Leat at {url} has not answered: {cause!r}")
