"""Probes of the gateway, which can change names, parameters, request bodies and responses."""

from __future__ import annotations

import gzip
import json
import re
import threading
import time
import zlib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from urllib.parse import quote

from smoke_checks.client import RECORDS, Client, Failure, RawBody, UnexpectedStatus, check, tally

BURST_APPENDS = 32
TEXT = "Köln"
APPEND_OF_TEXT = json.dumps({"records": [{"body": TEXT}]}, ensure_ascii=False)
GATEWAYS_PAGE = "infra/README.md#gateways"


class GatewayLimit(Failure):
    """A request has met a documented limit of some gateways, which is only a warning."""


class GatewayProbes:
    """Observes what the gateway or proxy before Leat does with requests. Each probe returns its finding."""

    def __init__(self, client: Client, basin: str) -> None:
        self.client, self.basin = client, basin
        self.is_web_function = "lambda-web-request-id" in client.response_headers
        self.warnings: list[str] = []

    def report(self, watch_minutes: float) -> None:
        probes = {
            "Names with `%2F`, `+` and dot segments": self.names,
            "Repeated parameters": self.repeated_parameters,
            "Text in Latin-1": self.latin_1,
            "Compressed requests": self.compressed_request,
            "Empty responses": self.empty_responses,
        }
        # A new account would throttle the burst on a classic function.
        if self.is_web_function:
            probes[f"{BURST_APPENDS} appends at once"] = self.burst
        if watch_minutes:
            probes[f"Requests during {watch_minutes:g} minutes"] = lambda: self.watch(60 * watch_minutes)
        print(f"\n| {'Web Function' if self.is_web_function else 'Gateway'} | Finding |\n|---|---|")
        failed = []
        for name, probe in probes.items():
            try:
                finding = probe()
            except GatewayLimit as limit:
                finding = f"WARNING: {limit}"
                self.warnings.append(str(limit))
            except Failure as failure:
                finding = f"FAILED: {failure}"
                failed.append(name)
            print(f"| {name} | {finding} |", flush=True)
        if self.is_web_function:
            print("\nA client cannot see whether its disconnect reaches Leat.")
        if self.is_web_function and not watch_minutes:
            print("Add --watch-minutes 780 to see how long environments live, and whether their credentials expire.")
        if failed:
            raise Failure(f"these probes have failed: {'; '.join(failed)}. See {GATEWAYS_PAGE}")

    def names(self) -> str:
        try:
            self.client.call("PUT", "/streams/logs%2Fapplication", 201, {})
        except UnexpectedStatus as failure:
            # These two gateways must leave a path unchanged.
            if self.is_web_function or self.client.target.is_function_url or failure.status not in (400, 404):
                raise
            raise GatewayLimit(
                f"the stream `logs/application` gets {failure.status}. If a gateway decodes paths, as an HTTP API "
                f"does, stream names must not contain `/`, `?`, `#` or `%`. See {GATEWAYS_PAGE}"
            ) from None
        names = ["name/a+b c", "name/a%2Fb", "name/../c", "name//d"]
        for name in names:
            self.client.call("PUT", f"/streams/{quote(name, safe='+')}", 201, {})
        listed = [stream["name"] for stream in self.client.call("GET", "/streams?prefix=name%2F", 200)["streams"]]
        check(listed == sorted(names), f"the streams {names}", listed)
        found = self.client.call("GET", f"/streams?prefix={quote(names[0], safe='')}", 200)["streams"]
        check([stream["name"] for stream in found] == names[:1], f"the stream {names[0]}", found)
        return "arrive unchanged"

    def repeated_parameters(self) -> str:
        events = [{"type": "tagged", "tags": tags} for tags in (["a"], ["b"], ["a", "b"])]
        self.client.call("PUT", "/streams/tagged", 201, {})
        self.client.call("POST", "/streams/tagged/events", 200, {"events": events})
        found = self.client.call("GET", "/streams/tagged/events?tag=a&tag=b", 200)["events"]
        check([event["tags"] for event in found] == [["a", "b"]], "the event with both tags", found)
        return "arrive unchanged"

    def latin_1(self) -> str:
        """JSON must be UTF-8. So this append only succeeds if the gateway changes it unnoticed."""
        self.client.call("PUT", "/streams/latin-1", 201, {})
        try:
            refusal = self.client.send(
                "POST", "/streams/latin-1/records", 400, RawBody(APPEND_OF_TEXT.encode("latin-1"))
            )
        except UnexpectedStatus as failure:
            if failure.status != 200:
                raise
            raise GatewayLimit(
                "the gateway changes bytes that are not UTF-8, and Leat cannot notice it. Send such bytes as "
                f"`application/octet-stream`. See {GATEWAYS_PAGE}"
            ) from None
        return (
            "is changed by the gateway, and refused by Leat" if b"gateway" in refusal else "is refused as invalid JSON"
        )

    def compressed_request(self) -> str:
        """A gateway can take the body for text, because its content type is JSON."""
        path = "/streams/compressed/records"
        self.client.call("PUT", "/streams/compressed", 201, {})
        try:
            self.client.call("POST", path, 200, RawBody(gzip.compress(APPEND_OF_TEXT.encode()), "gzip"))
        except UnexpectedStatus as failure:
            if failure.status not in (400, 415):
                raise
            return f"get {failure.status} if they are JSON, so clients must not compress that"
        stored = [record["body"] for record in self.client.call("GET", f"{path}?seq_num=0", 200)["records"]]
        check(stored == [TEXT], f"the record {TEXT}", stored)
        return "arrive unchanged"

    def empty_responses(self) -> str:
        """Function URLs reportedly never end an empty streamed body, so Leat avoids one in three ways."""
        stream = "/streams/deleted"
        self.client.call("PUT", stream, 201, {})
        self.client.call("POST", f"{stream}/records", 200, {"records": [{"body": "unread"}]})

        self.client.send("DELETE", f"{stream}/state", 204)
        self.check_connection_after("the 204")

        finding = "arrive"
        try:
            self.read_nothing_with_gzip(stream)
        except UnexpectedStatus as failure:
            # A function responds with 204 if the request accepts no compression.
            if failure.status != 204:
                raise
            finding += ", but gzip is not checked, because the gateway drops `accept-encoding`"
        self.check_connection_after("the empty read with gzip")

        body = self.client.send("DELETE", stream, 202)
        check(not body.strip(), "an empty body", body)
        self.check_connection_after("the 202")
        return finding

    def read_nothing_with_gzip(self, stream: str) -> None:
        """In Protobuf, a batch without records has no bytes. Only a streaming function compresses it."""
        path = f"{stream}/records?seq_num=0&count=0"
        body = self.client.send("GET", path, 200, accept="application/protobuf", coding="gzip")
        if self.client.response_headers.get("content-encoding") == "gzip":
            try:
                body = gzip.decompress(body)
            except (OSError, EOFError, zlib.error):
                raise Failure(f"expected an empty read, but got invalid gzip: {body[:100]!r}") from None
        check(not body, "an empty read", body)

    def check_connection_after(self, response: str) -> None:
        """A response can look complete although the gateway has not ended it. Only the next request then hangs."""
        try:
            self.client.call("GET", "/streams?limit=1", 200)
        except Failure as failure:
            raise Failure(f"the request after {response} has failed: {failure}") from None

    def burst(self) -> str:
        """The appends have no condition, so a request that AWS sends twice leaves two records."""
        path = "/streams/burst/records"
        acknowledged: dict[str, str] = {}
        failures: list[str] = []

        def append(body: str) -> None:
            client = Client(self.client.target, self.basin)
            try:
                client.call("POST", path, 200, {"records": [{"body": body}]})
                acknowledged[body] = client.environment()
            except Failure as failure:
                failures.append(str(failure))

        self.client.call("PUT", "/streams/burst", 201, {})
        with ThreadPoolExecutor(BURST_APPENDS) as threads:
            list(threads.map(append, map(str, range(BURST_APPENDS))))
        check(bool(acknowledged), "an acknowledged append", tally(Counter(failures)))
        stored = [record["body"] for record in self.client.call("GET", f"{path}?seq_num=0", 200)["records"]]
        check(set(acknowledged) <= set(stored), "all acknowledged records", stored)
        return (
            f"{len(acknowledged)} were acknowledged in {len(set(acknowledged.values()))} environments, "
            f"and {len(stored) - len(set(stored))} were stored twice; failures: {tally(Counter(failures))}"
        )

    def watch(self, seconds: float) -> str:
        """Follows a stream, and reads it once a second. Each read needs the credentials of its environment."""
        start = time.monotonic()
        first_seen: dict[str, float] = {}
        oldest = 0.0
        failures: Counter[str] = Counter()
        with ThreadPoolExecutor() as threads:
            follower = Client(self.client.target, self.basin)
            stop = threading.Event()
            endings = threads.submit(self.follow, follower, stop)
            try:
                while (now := time.monotonic()) < start + seconds:
                    try:
                        self.client.call("GET", f"{RECORDS}/tail", 200)
                        oldest = max(oldest, now - first_seen.setdefault(self.client.environment(), now))
                    except Failure as failure:
                        failures[f"{failure} in minute {(now - start) // 60:.0f}"] += 1
                    time.sleep(1)
            finally:
                stop.set()
                # The follower may be just about to send its request.
                while not wait([endings], timeout=0.1).done:
                    follower.interrupt()
        return (
            f"{len(first_seen)} environments responded, one of them for {oldest / 60:.0f} minutes; "
            f"ends of live reads: {tally(endings.result())}; failures: {tally(failures)}"
        )

    @staticmethod
    def follow(follower: Client, stop: threading.Event) -> Counter[str]:
        """Counts how live reads end, at the time limit or with their environment."""
        endings: Counter[str] = Counter()
        while not stop.wait(0.1):
            try:
                events = follower.send("GET", f"{RECORDS}?tail_offset=0", 200, accept="text/event-stream")
                last = events.strip().rpartition(b"\n\n")[2]
                ending = "by Leat" if re.search(b"^event: ?error", last, re.MULTILINE) else "cut by AWS, as if complete"
            except Failure as failure:
                ending = str(failure)
                stop.wait(1)
            if not stop.is_set():
                endings[ending] += 1
        return endings
