"""A pool of HTTP/1.1 connections that threads share."""

import os
import selectors
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPSConnection
from threading import Event
from urllib.parse import urlsplit

from .errors import LeatError, NotSentError

# Firewalls and load balancers forget idle connections, often without telling either end.
IDLE_SECONDS_MAX = 30


class Connections:
    """It has no lock, because the garbage collector closes applications, in any thread and at any time."""

    def __init__(self, url: str, timeout: float) -> None:
        self._url = urlsplit(url)
        self._timeout = timeout
        self._tls = ssl.create_default_context() if self._url.scheme == "https" else None
        # Entries have the id of their process, because a fork must not use the sockets of its parent.
        self._idle: list[tuple[HTTPConnection, int, float]] = []
        self._busy: dict[socket.socket, tuple[int, Event | None]] = {}
        self._is_closed = False

    @contextmanager
    def use(self, stop: Event | None) -> Iterator[HTTPConnection]:
        """Lends a connection for one request."""
        self._check_open(stop)
        connection = self._take_idle() or self._connect()
        channel = connection.sock
        self._busy[channel] = os.getpid(), stop
        try:
            self._check_open(stop)
            yield connection
        except BaseException:
            connection.close()
            # If this one has gone silent, the others probably have too, and each would take a timeout to show it.
            self._close_idle()
            raise
        finally:
            del self._busy[channel]
        if connection.sock is None or self._has_ended(stop):
            connection.close()
        else:
            self._idle.append((connection, os.getpid(), time.monotonic()))

    def interrupt(self, stop: Event) -> None:
        """Sets the event, and ends the requests that were sent with it."""
        stop.set()
        self._end_requests()

    def close(self) -> None:
        self._is_closed = True
        self._end_requests()
        self._close_idle()

    def _connect(self) -> HTTPConnection:
        host, timeout = self._url.netloc, self._timeout
        connection = HTTPSConnection(host, timeout=timeout, context=self._tls) if self._tls else HTTPConnection(host, timeout=timeout)
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            raise NotSentError(f"Leat at {self._url.geturl()} cannot be reached: {error}") from error
        return connection

    def _take_idle(self) -> HTTPConnection | None:
        with suppress(IndexError):
            while True:
                connection, pid, since = self._idle.pop()
                if pid == os.getpid() and time.monotonic() - since < IDLE_SECONDS_MAX and not has_hung_up(connection):
                    return connection
                connection.close()
        return None

    def _close_idle(self) -> None:
        while connection := self._take_idle():
            connection.close()

    def _end_requests(self) -> None:
        for channel, (pid, stop) in self._busy.copy().items():
            if pid == os.getpid() and self._has_ended(stop):
                with suppress(OSError):
                    # The method of a TLS socket would also drop its encryption while another thread uses it.
                    socket.socket.shutdown(channel, socket.SHUT_RDWR)

    def _has_ended(self, stop: Event | None) -> bool:
        return self._is_closed or (stop is not None and stop.is_set())

    def _check_open(self, stop: Event | None) -> None:
        if self._has_ended(stop):
            raise LeatError("The connection to Leat is closed", code="closed")


def has_hung_up(idle: HTTPConnection) -> bool:
    """Whether the other end has closed an idle connection. An append on that connection would have an unknown outcome."""
    with selectors.DefaultSelector() as selector:
        selector.register(idle.sock, selectors.EVENT_READ)
        return bool(selector.select(0))
