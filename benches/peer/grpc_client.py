"""A minimal client of gRPC for loads. It needs far less CPU than a library, and unlike h2load it can vary its messages.

It does not decode headers. A call that fails has no message in its response, which callers detect by the size.
"""

import select
import socket
import struct
import time
from collections.abc import Callable
from contextlib import ExitStack, closing

from benches.harness.loads import Latencies
from benches.harness.servers import LoadError

DATA, HEADERS, RESET, SETTINGS, PING, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEAD = struct.Struct(">IBI")
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# `:method: POST` and `:scheme: http` in the static table of HPACK.
POST_HTTP = b"\x83\x86"
TIMEOUT_SECONDS = 10


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


class Connection:
    """Calls one method, with one call at a time. A message must fit into a frame of 16 KiB."""

    def __init__(self, port: int, method: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(
            PREFACE + frame(SETTINGS, 0, 0, b"") + frame(WINDOW_UPDATE, 0, 0, (2**31 - 2**16).to_bytes(4))
        )
        headers = {":path": method, ":authority": "127.0.0.1", "content-type": "application/grpc", "te": "trailers"}
        self.headers = (
            POST_HTTP
            + "".join(f"\x40{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items()).encode()
        )
        self.stream, self.sent, self.response_bytes, self.unread = -1, 0.0, 0, b""

    def close(self) -> None:
        self.socket.close()

    def send(self, message: bytes) -> None:
        self.stream, self.sent, self.response_bytes = self.stream + 2, time.monotonic(), 0
        data = frame(DATA, END_STREAM, self.stream, len(message).to_bytes(5) + message)
        self.socket.sendall(frame(HEADERS, END_HEADERS, self.stream, self.headers) + data)
        # The first call has added its four headers to the dynamic table.
        self.headers = POST_HTTP + b"\xc1\xc0\xbf\xbe"

    def receive(self) -> int | None:
        """Reads what has arrived. Returns the size of the response once it is complete."""
        if not (arrived := self.socket.recv(2**16)):
            raise LoadError("the server has closed the connection")
        data, at, size = self.unread + arrived, 0, None
        while at + FRAME_HEAD.size <= len(data):
            word, flags, _ = FRAME_HEAD.unpack_from(data, at)
            kind, start = word & 0xFF, at + FRAME_HEAD.size
            if (end := start + (word >> 8)) > len(data):
                break
            if kind == DATA:
                self.response_bytes += end - start
            elif kind == HEADERS and flags & END_STREAM:
                size = self.response_bytes
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, data[start:end] if kind == PING else b""))
            elif kind in (RESET, GO_AWAY):
                raise LoadError(f"the server has ended a call with the frame {data[at:end]!r}")
            at = end
        self.unread = data[at:]
        return size


def call(
    port: int, method: str, clients: int, next_message: Callable[[], bytes | None], response_bytes_min: int
) -> Latencies:
    """Each client has a connection, and calls without a pause until there is no next message."""
    latencies = Latencies()
    with ExitStack() as cleanup:
        poller, busy = cleanup.enter_context(select.epoll()), {}
        for _ in range(clients):
            connection = cleanup.enter_context(closing(Connection(port, method)))
            if message := next_message():
                busy[connection.socket.fileno()] = connection
                poller.register(connection.socket, select.EPOLLIN)
                connection.send(message)
        while busy:
            if not (ready := poller.poll(TIMEOUT_SECONDS)):
                raise LoadError(f"{method} has not answered for {TIMEOUT_SECONDS} s")
            for descriptor, _ in ready:
                connection = busy[descriptor]
                if (size := connection.receive()) is None:
                    continue
                if size < response_bytes_min:
                    raise LoadError(f"{method} has failed: its response has {size} bytes")
                latencies.append((time.monotonic() - connection.sent) * 1000)
                if message := next_message():
                    connection.send(message)
                else:
                    poller.unregister(busy.pop(descriptor).socket)
    return latencies
