"""A load for `memory.py` that uses all features of a server at the same time."""

import http.client
import http.server
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from benches.harness.servers import BASIN, HEADERS, LoadError

STREAM = "/v1/streams/shop"
# Events of 8 kB, of which a bulk append has 1 MB.
DATA, BULK_EVENTS = "y" * 8_000, 125
STATE = "z" * 1_000_000
ENTITIES, TOKENS, SUBSCRIPTIONS, FOLLOWERS = 32, 1_000, 8, 8
# Only ends a load that would hang.
SECONDS_MAX = 600


class Receiver(http.server.ThreadingHTTPServer):
    """A webhook that needs 50 ms for each call, and notes how far each subscription has come."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Call)
        self.positions: dict[str, int] = {}
        self.called = threading.Condition()


class Call(http.server.BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        batch = json.loads(self.rfile.read(int(self.headers["content-length"])))
        time.sleep(0.05)
        with self.server.called:
            self.server.positions[batch["subscription_id"]] = batch["next_position"]
            self.server.called.notify_all()
        self.send_response_only(204)
        self.end_headers()


class Load:
    """Clients of one stream with a feed. They repeat a request that gets 429 or 503, as the SDKs do."""

    def __init__(self, port: int, batches: int, receiver: Receiver) -> None:
        self.port = port
        self.receiver = receiver
        # Bulk appends before the other clients begin, and for each of eight writers beside them.
        self.backlog = max(1, batches // 15)
        self.rounds = max(1, batches // 30)
        self.events = (self.backlog + 8 * self.rounds) * BULK_EVENTS
        self.statuses: Counter[int] = Counter()

    @contextmanager
    def open(self, method: str, path: str, body: bytes | None, **headers: str) -> Iterator[http.client.HTTPResponse]:
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=SECONDS_MAX)) as connection:
                connection.request(method, path, body, HEADERS | headers)
                response = connection.getresponse()
                self.statuses[response.status] += 1
                # A state is refused if the erasure has changed its events.
                if response.status < 300 or (response.status == 409 and method == "PUT"):
                    yield response
                    return
                # Erasures, and appends with an id, may also be repeated after an unknown outcome.
                is_safe = path.endswith(("/erase", "/events"))
                may_repeat = response.status in (429, 503) or (response.status == 500 and is_safe)
                if not may_repeat or time.monotonic() > deadline:
                    raise LoadError(f"{method} {path}: {response.status} {response.read()!r}")
            time.sleep(0.2)

    def send(self, method: str, path: str, content: object = None, **headers: str) -> dict[str, Any]:
        body = None if content is None else json.dumps(content).encode()
        with self.open(method, path, body, **headers) as response:
            answer: dict[str, Any] = json.loads(response.read() or "{}")
            return answer

    def append_bulk(self, writer: str, rounds: int) -> None:
        for number in range(rounds):
            name = f"{writer}-{number}"
            events = [{"type": "bulk", "tags": [name], "id": f"{name}-{n}", "data": DATA} for n in range(BULK_EVENTS)]
            condition = {"fail_if_events_match": [{"tags": [name]}]}
            self.send("POST", f"{STREAM}/events", {"events": events, "condition": condition})

    def run_commands(self, entity: int) -> None:
        """Reads an entity from its state of 1 MB, appends on a condition, and saves the state."""
        tags = [f"entity:{entity}"]
        for number in range(self.rounds // 2):
            page = self.send("GET", f"{STREAM}/events?tag={tags[0]}&state=fold")
            while page["has_more"]:
                page = self.send("GET", f"{STREAM}/events?tag={tags[0]}&after={page['next']}")
            event = {"type": "changed", "tags": tags, "id": f"{entity}-{number}"}
            condition = {"fail_if_events_match": [{"tags": tags}], "after": page["head"]}
            self.send("POST", f"{STREAM}/events", {"events": [event], "condition": condition})
            state = {"name": "fold", "query": [{"tags": tags}], "position": page["head"], "edition": page["edition"]}
            self.send("PUT", f"{STREAM}/state", state | {"data": STATE})

    def use_tokens(self, first: int) -> None:
        """Issues tokens with a query of 50 kB, and reads with each."""
        query = [{"tags": [f"{item:0200}"]} for item in range(250)]
        scope = {"basins": {"exact": BASIN}, "streams": {"exact": "shop"}, "read_events": query}
        for number in range(first, TOKENS, 4):
            token = self.send("POST", "/v1/access-tokens", {"id": f"user-{number}", "scope": scope})["access_token"]
            self.send("GET", f"{STREAM}/events?tag={0:0200}", authorization=f"Bearer {token}")

    def read(self, stream: str) -> None:
        """Reads as many pages as there are bulk appends."""
        after = None
        for _ in range(self.events // BULK_EVENTS):
            # The feed can still be empty, and then has no cursor.
            cursor = "" if after is None else f"?after={after}"
            after = self.send("GET", f"/v1/streams/{stream}/events{cursor}")["next"]

    def follow(self) -> None:
        """Follows the stream until it has got all bulk events, and reconnects after an error."""
        position, deadline = 0, time.monotonic() + SECONDS_MAX
        while position < self.events - 1:
            if time.monotonic() > deadline:
                raise LoadError("a follower has not got all events")
            with self.open("GET", f"{STREAM}/events?after={position}", None, accept="text/event-stream") as lines:
                for line in lines:
                    if line.startswith(b"id: "):
                        position = int(line[4:].partition(b":")[0])
                    if position >= self.events - 1:
                        break

    def erase(self) -> None:
        erasure = json.dumps({"query": [{"tags": [f"backlog-{number}"]} for number in range(0, self.backlog, 4)]})
        status = 202
        while status == 202:
            with self.open("POST", f"{STREAM}/erase", erasure.encode()) as response:
                status = response.status

    def subscribe(self, number: int) -> None:
        """Lets a subscription of the stream or the feed work off its backlog and the new events."""
        name = f"s{number}"
        settings = {"url": f"http://127.0.0.1:{self.receiver.server_port}/", "position": 0, "format": "events"}
        source = {"stream": "shop"} if number % 2 else {}
        self.send("PUT", f"/v1/basins/{BASIN}/subscriptions/{name}", settings | source)
        with self.receiver.called:
            positions = self.receiver.positions
            if not self.receiver.called.wait_for(lambda: positions.get(name, 0) >= self.events, SECONDS_MAX):
                raise LoadError(f"subscription {name} has not got all events")

    def run(self) -> None:
        self.send("PUT", f"/v1/basins/{BASIN}/feed", {"history": False, "retention_policy": {"infinite": {}}})
        self.append_bulk("backlog", self.backlog)
        clients: list[Callable[[], None]] = [self.erase]
        clients += [partial(self.subscribe, number) for number in range(SUBSCRIPTIONS)]
        clients += [partial(self.append_bulk, f"writer{number}", self.rounds) for number in range(8)]
        clients += [partial(self.run_commands, entity) for entity in range(ENTITIES)]
        clients += [partial(self.use_tokens, first) for first in range(4)]
        clients += [partial(self.read, stream) for stream in ["shop", "shop", "shop", "$all"]]
        clients += [self.follow] * FOLLOWERS
        with ThreadPoolExecutor(len(clients)) as threads:
            for client in [threads.submit(client) for client in clients]:
                client.result()


def everything(port: int, batches: int) -> str:
    """Returns how many requests had to be repeated."""
    with Receiver() as receiver:
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        load = Load(port, batches, receiver)
        load.run()
        receiver.shutdown()
    repeated = sum(load.statuses[status] for status in (429, 500, 503))
    return f"{repeated} of {load.statuses.total()} requests repeated"
