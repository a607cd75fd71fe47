"""Loads for `memory.py` whose records have 200,000 headers, which need twenty times as much memory as their bytes."""

import base64
import http.client
import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from benches.harness.protobuf import field
from benches.harness.servers import BASIN, HEADERS, LoadError
from benches.server.everything import SECONDS_MAX, Receiver

NAMES, CLIENTS = 200_000, 8
STREAM = "/v1/streams/wide"
AS_JSON = json.dumps({"records": [{"headers": [["a", ""]] * NAMES}]}, separators=(",", ":")).encode()
AS_PROTOBUF = field(1, field(2, field(1, b"a")) * NAMES)


class Load:
    """Clients of one stream."""

    def __init__(self, port: int, batches: int, headers: dict[str, str] | None = None) -> None:
        self.port = port
        self.records = max(2, batches // 20)
        self.headers = HEADERS | (headers or {})

    def send(self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> int:
        """Returns the size of the response."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=SECONDS_MAX)) as connection:
            connection.request(method, path, body, self.headers | (headers or {}))
            response = connection.getresponse()
            if response.status >= 300:
                raise LoadError(f"{method} {path}: {response.status} {response.read()!r}")
            return sum(map(len, iter(lambda: response.read(2**20), b"")))

    def append(self) -> None:
        """Appends half of the records in JSON, and half in Protobuf."""
        path, half = f"{STREAM}/records", self.records // 2
        protobuf = {"content-type": "application/protobuf"}
        at_once(lambda _: self.send("POST", path, AS_JSON), half)
        at_once(lambda _: self.send("POST", path, AS_PROTOBUF, protobuf), self.records - half)

    def read(self, stream: str = STREAM, query: str = "") -> None:
        """Reads each record alone, and then all in sessions that begin at different places."""

        def session(client: int) -> None:
            start = client * self.records // CLIENTS
            path = f"{stream}/records?seq_num={start}&wait=0{query}"
            if self.send("GET", path, None, {"accept": "text/event-stream"}) < (self.records - start) * len(AS_JSON):
                raise LoadError("a read session has ended early")

        at_once(lambda at: self.send("GET", f"{stream}/records?seq_num={at}{query}"), self.records)
        at_once(session, CLIENTS)

    def subscribe(self, receiver: Receiver, number: int) -> None:
        """Lets a subscription of the stream work off its backlog."""
        name = f"s{number}"
        url = f"http://127.0.0.1:{receiver.server_port}/"
        settings = {"url": url, "position": 0, "stream": "wide", "format": "events" if number % 2 else "records"}
        self.send("PUT", f"/v1/basins/{BASIN}/subscriptions/{name}", json.dumps(settings).encode())
        with receiver.called:
            if not receiver.called.wait_for(lambda: receiver.positions.get(name, 0) >= self.records, SECONDS_MAX):
                raise LoadError(f"subscription {name} has not got all records")


def at_once(client: Callable[[int], object], count: int) -> None:
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(client, range(count)))


def plain(port: int, batches: int) -> str:
    """Appends, reads, and makes the first request of an erasure."""
    load = Load(port, batches)
    load.append()
    load.read()
    load.send("POST", f"{STREAM}/erase", json.dumps({"positions": list(range(load.records // 2))}).encode())
    return ""


def encrypted(port: int, batches: int) -> str:
    """Appends and reads with a key."""
    basin = {"basin": "secret-basin", "config": {"stream_cipher": "aegis-256", "create_stream_on_append": True}}
    Load(port, batches).send("POST", "/v1/basins", json.dumps(basin).encode())
    key = base64.b64encode(bytes(range(32))).decode()
    load = Load(port, batches, {"s2-basin": "secret-basin", "s2-encryption-key": key})
    load.append()
    load.read()
    return ""


def in_feed(port: int, batches: int) -> str:
    """Appends, and reads the feed with a filter."""
    load = Load(port, batches)
    load.send("PUT", f"/v1/basins/{BASIN}/feed", b'{"history":false,"retention_policy":{"infinite":{}}}')
    load.append()
    load.read("/v1/streams/$all", "&prefix=wide")
    return ""


def as_events(port: int, batches: int) -> str:
    """Appends, follows the events of the feed while it collects them, and reads their pages with a filter."""
    load = Load(port, batches // 2)
    path = "/v1/streams/$all/events"
    load.send("PUT", f"/v1/basins/{BASIN}/feed", b'{"history":false,"retention_policy":{"infinite":{}}}')
    load.append()

    def follow(_client: int) -> None:
        if load.send("GET", f"{path}?wait=0", None, {"accept": "text/event-stream"}) < load.records * len(AS_JSON):
            raise LoadError("a follower has ended early")

    at_once(follow, CLIENTS)
    at_once(lambda at: load.send("GET", f"{path}?prefix=wide&after={at}"), load.records)
    at_once(lambda at: load.send("GET", f"{path}?prefix=wide&backwards=true&before={at + 2}"), load.records)
    return ""


def delivered(port: int, batches: int) -> str:
    """Appends, and delivers to webhooks in both formats."""
    load = Load(port, batches // 3)
    load.append()
    with Receiver() as receiver:
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        at_once(lambda number: load.subscribe(receiver, number), CLIENTS)
        receiver.shutdown()
    return ""
