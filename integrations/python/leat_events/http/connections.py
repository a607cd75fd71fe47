"""Replaces the connections to Leat when they can no longer be trusted."""

import os
import re
import time
from collections.abc import Callable, Hashable
from functools import cached_property
from typing import TYPE_CHECKING, TypeAlias

from ..common.runtime import Runtime
from ..errors import LeatError, NotSentError
from .pools import IDLE_SECONDS_MAX, CorePool, HttpClient, Message, Response, Sender, UsersPool

if TYPE_CHECKING:
    import ssl

__all__ = ["IDLE_SECONDS_MAX", "Connections", "HttpOption", "Message", "Response", "Sender", "root_of"]

HttpOption: TypeAlias = "HttpClient | Callable[[], HttpClient] | None"
# The id of a process, and the scope of its runtime.
Owner = tuple[int, Hashable]


def root_of(url: str) -> str:
    """The address to which the routes add `/v1`.

    Only one final `/v1` is dropped, because a gateway's stage can have that name, too. So links and other clients must
    get the address as it was given.
    """
    return re.sub(r"^(https?://.+)/v1$", r"\1", url)


class Lease:
    """A pool, and its requests that are under way."""

    def __init__(self, pool: Sender) -> None:
        self.pool = pool
        self.requests: set[object] = set()
        self.used_at = time.time()
        self.is_retired = False

    def is_stale(self) -> bool:
        """The library uses the monotonic clock, which can stand still while a function is frozen."""
        return not self.requests and abs(time.time() - self.used_at) > IDLE_SECONDS_MAX

    async def retire(self) -> None:
        """A pool that has requests is closed by the last of them."""
        self.is_retired = True
        if not self.requests:
            await self.pool.close()


class Connections:
    """Has a pool for each process and event loop.

    It has no lock, because the garbage collector closes applications, in any thread and at any time.
    """

    def __init__(self, url: str, timeout: float, runtime: Runtime, http: HttpOption = None) -> None:
        """A request fails if it is silent for `timeout` seconds."""
        self.url = url.rstrip("/")
        self._root = root_of(self.url)
        self._timeout = timeout
        self._runtime = runtime
        self._new_client = http if callable(http) else None
        # The user closes this one.
        self._given = None if http is None or callable(http) else UsersPool(self._root, timeout, runtime, http)
        self._owner_of_given: Owner | None = None
        self._leases: dict[Owner, Lease] = {}

    async def send(self, message: Message) -> Response:
        if self._given:
            self._check_owner_of_given()
            return await self._given.send(message)
        request = object()
        lease = await self._enter(request)
        try:
            return await lease.pool.send(message)
        except LeatError as error:
            # If this connection has gone silent, the others probably have too, and each would take a timeout.
            lease.is_retired |= not isinstance(error, NotSentError)
            raise
        finally:
            lease.used_at = time.time()
            lease.requests.remove(request)
            if lease.is_retired:
                await lease.retire()

    async def close(self) -> None:
        """A later request opens new connections."""
        leases, self._leases = self._leases, {}
        for other in list(leases.values()):
            other.is_retired = True
        if lease := leases.get(self._owner()):
            await lease.retire()

    def _owner(self) -> Owner:
        return os.getpid(), self._runtime.scope()

    def _check_owner_of_given(self) -> None:
        """Two processes on one socket would get each other's answers."""
        self._owner_of_given = self._owner_of_given or self._owner()
        if self._owner_of_given != self._owner():
            fact = "The client in the option http has connections of another process or event loop"
            raise NotSentError(f"{fact}. Pass a function that creates the client instead", code="shared_connections")

    async def _enter(self, request: object) -> Lease:
        while True:
            lease = await self._current()
            lease.requests.add(request)
            # Another thread may have closed the pool just before it had this request.
            if not lease.is_retired:
                return lease
            lease.requests.remove(request)
            await lease.retire()

    async def _current(self) -> Lease:
        owner = self._owner()
        former = self._leases.get(owner)
        if former and not former.is_retired and not former.is_stale():
            return former
        new = Lease(self._new_pool())
        # The pools of a parent process or a closed loop cannot be closed from here. Dropping them frees their sockets.
        for pid, scope in list(self._leases):
            if pid != os.getpid() or self._runtime.has_ended(scope):
                self._leases.pop((pid, scope), None)
        if former and self._leases.get(owner) is former:
            self._leases.pop(owner, None)
        # Of the threads that get here at once, the first one provides the pool for all.
        current = self._leases.setdefault(owner, new)
        for unused in (former, new):
            if unused and unused is not current:
                await unused.retire()
        return current

    def _new_pool(self) -> Sender:
        if self._new_client:
            return UsersPool(self._root, self._timeout, self._runtime, self._new_client())
        return CorePool(self._root, self._timeout, self._runtime, self._tls)

    @cached_property
    def _tls(self) -> "ssl.SSLContext | None":
        """Loading the certificates is slow, so it happens once, and only for an address that needs them.

        Unlike that of `ssl`, the default of the library trusts the certificates of macOS and Windows.
        """
        import httpcore2

        return httpcore2.default_ssl_context() if self.url.startswith("https:") else None
