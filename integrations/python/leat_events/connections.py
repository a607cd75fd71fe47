"""Sends HTTP requests with httpx2, and decides when its connections can no longer be trusted.

That library is slow to import, so the first request imports it.
"""

import os
import time
from collections.abc import Callable, Hashable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias

from .errors import LeatError, NotSentError
from .runtime import Runtime

if TYPE_CHECKING:
    import ssl

    import httpx2

HttpClient: TypeAlias = "httpx2.Client | httpx2.AsyncClient"
HttpOption: TypeAlias = "HttpClient | Callable[[], HttpClient] | None"

# Firewalls and load balancers forget idle connections, often without telling either end.
IDLE_SECONDS_MAX = 30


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
        """Sends a request once. Raises `NotSentError` or `LeatError` if there is no response."""

    async def close(self) -> None: ...


class Pool:
    """A client of httpx2, and its requests that are under way."""

    def __init__(self, client: HttpClient) -> None:
        self.client = client
        self.requests: set[object] = set()
        self.used_at = time.time()
        self.is_retired = False

    def is_stale(self) -> bool:
        """The library uses the monotonic clock, which can stand still while a function is frozen."""
        return not self.requests and abs(time.time() - self.used_at) > IDLE_SECONDS_MAX


class Connections:
    """Has a pool for each process and event loop.

    It has no lock, because the garbage collector closes applications, in any thread and at any time.
    """

    def __init__(self, url: str, timeout: float, runtime: Runtime, http: HttpOption = None) -> None:
        """A request fails if it is silent for `timeout` seconds."""
        self.url = url.rstrip("/")
        self._timeout = timeout
        self._runtime = runtime
        self._new_client = http if callable(http) else self._default_client
        # The user closes this client.
        self._given = None if http is None or callable(http) else self._checked(http)
        self._pools: dict[tuple[int, Hashable], Pool] = {}
        self._is_closed = False

    async def send(self, message: Message) -> Response:
        import httpx2

        request = object()
        pool = await self._enter(request)
        try:
            return await self._send(pool.client, message)
        except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout, httpx2.ProxyError) as error:
            raise NotSentError(f"Leat at {self.url} cannot be reached: {error!r}") from error
        except (httpx2.RequestError, OSError) as error:
            # If this connection has gone silent, the others probably have too, and each would take a timeout.
            pool.is_retired = True
            raise LeatError(f"Leat at {self.url} has not answered: {error!r}") from error
        finally:
            pool.used_at = time.time()
            pool.requests.remove(request)
            if pool.is_retired or self._is_closed:
                await self._retire(pool)

    async def close(self) -> None:
        """A pool that has requests is closed by the last of them."""
        self._is_closed = True
        if pool := self._pools.get((os.getpid(), self._runtime.scope())):
            await self._retire(pool)
        self._pools = {}

    async def _send(self, client: HttpClient, message: Message) -> Response:
        # A redirect could turn an append into a read, or send the events to another host.
        returned = client.request(
            message.method,
            self.url + message.target,
            content=message.body,
            headers=message.headers,
            timeout=self._timeout,
            follow_redirects=False,
        )
        response: httpx2.Response = await self._runtime.result(returned, "http")
        return Response(response.status_code, response.content.decode(errors="replace"), response.headers)

    async def _enter(self, request: object) -> Pool:
        while True:
            pool = await self._pool()
            pool.requests.add(request)
            # Another thread may have closed the pool just before it had this request.
            if not pool.is_retired or pool.client is self._given:
                return pool
            pool.requests.remove(request)
            await self._retire(pool)

    async def _pool(self) -> Pool:
        owner = os.getpid(), self._runtime.scope()
        pool = self._pools.get(owner)
        if self._given is not None:
            return pool or self._adopt(owner, self._given)
        if pool and not pool.is_retired and not pool.is_stale():
            return pool
        new = Pool(self._checked(self._new_client()))
        # The pools of a parent process or a closed loop cannot be closed from here. Dropping them frees their sockets.
        for key in list(self._pools):
            if not self._is_alive(*key):
                self._pools.pop(key, None)
        if pool and self._pools.get(owner) is pool:
            self._pools.pop(owner, None)
        # Of the threads that get here at once, the first one provides the pool for all.
        current = self._pools.setdefault(owner, new)
        for unused in (pool, new):
            if unused and unused is not current:
                await self._retire(unused)
        return current

    def _adopt(self, owner: tuple[int, Hashable], given: HttpClient) -> Pool:
        """Two processes on one socket would get each other's answers."""
        if self._pools.keys() - {owner}:
            fact = "The client in the option http has connections of another process or event loop"
            raise NotSentError(f"{fact}. Pass a function that creates the client instead", code="shared_connections")
        return self._pools.setdefault(owner, Pool(given))

    def _is_alive(self, pid: int, scope: Hashable) -> bool:
        return pid == os.getpid() and not self._runtime.has_ended(scope)

    async def _retire(self, pool: Pool) -> None:
        import httpx2

        pool.is_retired = True
        if pool.requests or pool.client is self._given:
            return
        if isinstance(pool.client, httpx2.AsyncClient):
            await pool.client.aclose()
        else:
            pool.client.close()

    def _default_client(self) -> HttpClient:
        import httpx2

        # With a limit, reads that wait for events could keep all other requests from a connection.
        limits = httpx2.Limits(max_connections=None, max_keepalive_connections=None, keepalive_expiry=IDLE_SECONDS_MAX)
        kind = httpx2.AsyncClient if self._runtime.is_async else httpx2.Client
        return kind(verify=self._tls, limits=limits)

    @cached_property
    def _tls(self) -> "ssl.SSLContext":
        """Loading the certificates is slow, so only an address that needs them gets them."""
        import ssl

        if self.url.startswith("https:"):
            return ssl.create_default_context()
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    def _checked(self, client: HttpClient) -> HttpClient:
        import httpx2

        kind = httpx2.AsyncClient if self._runtime.is_async else httpx2.Client
        if not isinstance(client, kind):
            wanted = f"an httpx2.{kind.__name__}, or a function that returns one"
            raise TypeError(f"http must be {wanted}, but is {client!r}")
        return client
