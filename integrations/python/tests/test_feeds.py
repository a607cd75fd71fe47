"""A stream for each aggregate: the clients of `for_stream`, and the feed `$all`."""

import gc
import json
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from threading import Barrier, Thread
from typing import Any
from unittest.mock import patch
from urllib.error import HTTPError
from urllib.request import urlopen
from uuid import uuid4

from support import (
    WAIT_SECONDS,
    FeedCase,
    InMemory,
    Sent,
    call,
    everywhere,
    methods,
    needs_leat,
    on_both_clients,
    recorded_requests,
    recorded_warnings,
    unwrapped,
    wait_until,
)
from test_subscriptions import Receivers

from leat_events import Event, EventStream, LeatError, MemoryStore, Model, StoredEvent, event_type
from leat_events.http.api import FOREVER
from leat_events.memory.basin import MemoryBasin
from leat_events.reactions.schedule import predecessors_of
from leat_events.sqlite import view


@dataclass
class Payment:
    cents: int


PAYMENT = event_type("paid", Payment)
PAID = [{"types": ["paid"]}]
TOTAL = Model("total", PAID, 0, lambda total, event: total + (event.data or 0), version=1)
PAYMENTS = view(
    "payments",
    version=1,
    query=PAID,
    schema="CREATE TABLE payments (position INTEGER PRIMARY KEY, cents INTEGER, time INTEGER)",
    apply=lambda db, one: db.execute("INSERT INTO payments VALUES (?, ?, ?)", [one.position, one.data, one.timestamp]),
    erase=lambda db, one: db.execute("DELETE FROM payments WHERE position = ?", [one.position]),
)


def paid(cents: int) -> list[Event]:
    return [Event("paid", data=cents)]


def column(client: EventStream, name: str = "cents") -> list[int]:
    return client.select(PAYMENTS, lambda db: [row[0] for row in db.execute(f"SELECT {name} FROM payments")])


@everywhere
class Family(FeedCase):
    def setUp(self) -> None:
        super().setUp()
        self.feed.set_up()
        self.ann, self.bob = self.feed.for_stream("ann"), self.feed.for_stream("bob")

    def test_a_client_for_a_stream_costs_no_request_and_is_not_kept(self) -> None:
        with recorded_requests() as requests:
            child = self.feed.for_stream("eve")
        self.assertEqual(requests, [])
        child.decide(TOTAL, lambda _: paid(1))
        api = weakref.ref(unwrapped(child)._receiver.routes.api)
        child = child.for_stream("ann")
        gc.collect()
        self.assertIsNone(api())
        for name in ["", "..", None, "x" * 513]:
            self.assertRaisesRegex(ValueError, "name of a stream", child.for_stream, name)

    @needs_leat
    def test_all_streams_share_one_connection(self) -> None:
        feed = self.new_stream(self.proxy(), "$all")
        for number in range(5):
            with feed.for_stream(f"account-{number}") as account:
                account.append(paid(1))
        self.assertEqual(feed.state(TOTAL), 5)
        self.assertEqual(len(self.proxy_server.connections), 1)

    def test_a_child_closes_only_itself_and_the_parent_closes_all(self) -> None:
        with ThreadPoolExecutor() as pool, recorded_requests() as requests:
            ann, bob = (pool.submit(list, client.follow(PAID)) for client in (self.ann, self.bob))
            wait_until(lambda: len({sent.target for sent in requests if "wait=" in sent.target}) == 2)
            self.ann.close()
            self.assertEqual(ann.result(WAIT_SECONDS), [])
            self.assert_fails("closed", self.ann.read)
            self.assertEqual([self.feed.state(TOTAL), self.bob.state(TOTAL), bob.done()], [0, 0, False])
            self.feed.close()
            self.assertEqual(bob.result(WAIT_SECONDS), [])
        self.assertIn("owns its connection", str(self.assert_fails("closed", self.bob.append, paid(1))))
        self.feed.set_up()
        self.assertEqual(self.bob.state(TOTAL), 0)

    def test_a_cached_state_outlasts_its_client_and_the_states_of_another_stream(self) -> None:
        for client in (self.ann, self.bob):
            client.append(paid(1))
            client.state(TOTAL)
        self.bob.drop_states()
        with recorded_requests() as requests:
            self.assertEqual([self.feed.for_stream(name).state(TOTAL) for name in ("ann", "bob")], [1, 1])
        self.assertEqual(["after=0" in sent.target for sent in requests], [True, False])

    def test_commands_on_one_stream_take_turns(self) -> None:
        seen = []

        def decision(total: int) -> list[Event]:
            seen.append(total)
            return paid(1)

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(lambda _: self.feed.for_stream("ann").decide(TOTAL, decision), range(6)))
        self.assertEqual(seen, list(range(6)))

    def test_a_decision_may_use_its_model_on_another_stream(self) -> None:
        def decision(_: int) -> list[Event]:
            self.bob.decide(TOTAL, lambda _: paid(2))
            return paid(1)

        self.ann.decide(TOTAL, decision)
        self.assertEqual([self.ann.state(TOTAL), self.bob.state(TOTAL)], [1, 2])

    def test_each_stream_has_its_own_view_and_an_erasure_reaches_that_of_the_feed(self) -> None:
        self.assertEqual([column(self.feed), column(self.ann)], [[], []])
        self.ann.append(paid(1))
        self.bob.append(paid(2))
        self.assertEqual(list(map(column, [self.feed, self.ann, self.feed.for_stream("bob")])), [[1, 2], [1], [2]])
        self.ann.erase(PAID)
        self.assertEqual(column(self.feed), [2])

    def test_a_type_is_enough_for_an_erasure_through_for_stream_but_not_in_the_feed(self) -> None:
        self.ann.append(paid(1))
        self.bob.append(paid(2))
        for query in [[], [*PAID, {}], [*PAID, {"types": [], "tags": []}]]:
            self.assertIn("confirm_all", str(self.assert_fails("invalid", self.ann.erase, query)))
        for feed in [self.feed, self.feed.for_stream("$all")]:
            self.assertIn("confirm_all", str(self.assert_fails("invalid", feed.erase, PAID, copies_only=True)))
        self.assertEqual(self.ann.erase([*PAID, {"tags": ["x"]}]).events, 1)
        self.assertEqual(self.feed.erase([{"types": ["paid"], "stream": "bob"}], copies_only=True).events, 1)

    def test_an_erasure_in_the_feed_leaves_out_the_creation_of_a_stream(self) -> None:
        self.ann.append(paid(1))
        self.bob.append(paid(2))
        created = [event.position for event in self.feed.read().events if not event.type]
        self.assertEqual(len(created), 2)
        self.assertEqual(self.feed.erase(positions=created, copies_only=True).events, 0)
        self.assertEqual(self.feed.erase([{"stream": "ann"}], copies_only=True).events, 1)
        self.assertEqual(self.feed.erase([{}], confirm_all=True, copies_only=True).events, 1)
        self.assertEqual([event.data for event in self.feed.read().events], [None] * 4)
        self.assertEqual([event.type for event in self.feed.read().events if event.erased], ["paid"] * 2)

    def test_a_link_and_the_read_of_a_missing_stream_cannot_name_a_stream(self) -> None:
        query = [{"types": ["paid"], "stream": "ann"}]
        self.assertIn("`stream`", str(self.assert_fails("invalid", self.feed.link, query)))
        self.assert_fails("stream_not_found", self.ann.read, query)

    def test_each_way_to_append_drops_the_names_of_the_feed(self) -> None:
        self.ann.append([Event("paid", data=1, metadata={"trace": "t"})])
        metadata = self.feed.last(PAID).metadata
        event = Event("paid", data=1, metadata=metadata)
        self.bob.append_skipping_stored([replace(event, id="a")])
        self.bob.decide(TOTAL, lambda _: [event], command_id="b")
        self.bob.decide(PAID, lambda _: [event])
        self.new_stream(name="bob", metadata=lambda: metadata).append(paid(1))
        self.assertEqual([event.metadata for event in self.bob.read().events], [{"trace": "t"}] * 4)


class ServerCase(FeedCase):
    def create_basin(self, **config: object) -> None:
        call("POST", "basins", {"basin": self.basin, "config": {"create_stream_on_append": True, **config}})

    def enable(self, **settings: object) -> dict[str, Any]:
        return call("PUT", f"basins/{self.basin}/feed", {"history": True, **FOREVER, **settings})

    def with_token(self, prefix: str, *operations: str, **rights: object) -> EventStream:
        scope = {"basins": {"exact": self.basin}, "streams": {"prefix": prefix}, "ops": operations, **rights}
        issued = call("POST", "access-tokens", {"id": uuid4().hex, "scope": scope, "auto_prefix_streams": bool(prefix)})
        return self.new_stream(name="$all", token=issued["access_token"])


class SetUp(ServerCase):
    def writes_of_set_up(self, *expected_warnings: str) -> list[str]:
        with recorded_warnings() as warnings, recorded_requests() as requests:
            self.feed.set_up()
        self.assert_warnings(warnings, *expected_warnings)
        return self.writes_in(requests)

    def writes_of_refused_set_up(self, cause: str) -> list[str]:
        with recorded_requests() as requests:
            self.assertIn(cause, str(self.assert_fails("resource_already_exists", self.feed.set_up)))
        return self.writes_in(requests)

    def writes_in(self, requests: list[Sent]) -> list[str]:
        return [sent.target.partition("?")[0].rpartition("/")[2] for sent in requests if sent.method != "GET"]

    def test_it_writes_only_what_is_missing(self) -> None:
        self.assertEqual(self.writes_of_set_up(), ["basins", "feed", "index"])
        self.assertEqual(self.writes_of_set_up(), [])

    def test_it_keeps_each_setting_and_warns_about_it(self) -> None:
        self.create_basin(create_stream_on_append=False, default_stream_config={"retention_policy": {"age": 604_800}})
        self.enable(history=False, bodies=False, retention_policy={"age": 7_200})
        warnings = "after 7200 seconds", "without history", "without bodies", "on append", "after 604800 seconds"
        self.assertEqual(self.writes_of_set_up(*warnings), ["index"])

    def test_it_creates_nothing_beside_a_feed_of_another_name(self) -> None:
        self.create_basin()
        self.enable(name="changes")
        self.assertEqual(self.writes_of_refused_set_up("is named 'changes'"), [])
        self.assert_fails("stream_not_found", self.feed.read)

    def test_an_ordinary_stream_with_the_name_stays_one_and_its_link_reads_no_other(self) -> None:
        self.create_basin()
        self.feed.append(paid(1))
        self.feed.for_stream("ann").append(paid(2))
        self.assertEqual(self.writes_of_refused_set_up("is an ordinary stream"), [])
        with self.assertRaisesRegex(HTTPError, "403") as raised:
            urlopen(self.feed.link(PAID).events_url.replace("%24all", "ann"))
        raised.exception.close()
        with self.assertNoLogs("leat_events", "WARNING"):
            self.assertEqual(self.feed.erase(PAID, confirm_all=True).events, 1)

    def test_it_also_fails_at_an_ordinary_stream_that_the_token_cannot_see(self) -> None:
        self.create_basin()
        self.feed.append(paid(1))
        self.feed = self.with_token("", "get-basin-config", "reconfigure-basin", "read")
        self.assertEqual(self.writes_of_refused_set_up("is an ordinary stream"), ["feed"])

    def test_it_continues_an_enabling_without_new_settings(self) -> None:
        feed = self.new_stream(MemoryStore(), "$all")
        feed.set_up()
        begun = {"name": "$all", "state": "enabling", "history": True, "bodies": True}
        with patch.object(MemoryBasin, "describe_feed", return_value=begun), recorded_requests() as requests:
            feed.set_up()
        self.assertEqual([(sent.method, sent.body) for sent in requests if sent.method != "GET"], [("PUT", {})])

    def test_a_feed_that_another_process_has_just_enabled_is_no_ordinary_stream(self) -> None:
        def enable_meanwhile(sent: Sent) -> None:
            if "/%24all?" in sent.target:
                self.enable()

        with recorded_requests(enable_meanwhile):
            self.assertEqual(self.writes_of_set_up(), ["basins", "index"])

    def test_it_warns_about_a_missing_index_that_the_token_may_not_create(self) -> None:
        self.create_basin()
        owner = self.feed
        self.feed = self.with_token("", "read", "create-stream", "get-basin-config", "reconfigure-basin")
        with recorded_warnings() as warnings:
            self.feed.set_up()
        self.assert_warnings(warnings, "has no index")
        self.assertIn("does not permit `reconfigure-stream`", warnings[0])
        owner.set_up()
        self.feed = self.with_token("", "read", "get-basin-config")
        self.assertEqual(self.writes_of_set_up(), [])

    def test_it_creates_the_index_although_it_may_not_see_the_settings_of_the_basin(self) -> None:
        def refuse_settings(sent: Sent) -> None:
            if sent.method == "GET" and sent.target.endswith(f"/basins/{self.basin}"):
                raise LeatError("refused", code="permission_denied")

        with recorded_requests(refuse_settings):
            self.assertEqual(self.writes_of_set_up(), ["basins", "feed", "index"])

    def test_a_restricted_token_gets_a_warning_unless_it_can_read_the_feed(self) -> None:
        self.create_basin()
        with recorded_warnings() as warnings:
            self.with_token("", "read", "create-stream").set_up()
            self.with_token("tenant/", "read", "create-stream").set_up()
            self.assertEqual(call("GET", f"streams?basin={self.basin}")["streams"], [])
            self.assert_fails("stream_not_found", self.with_token("", "read").read)
            self.feed.set_up()
            self.with_token("", "append", "create-stream").set_up()
            self.with_token("", "read").set_up()
        self.assert_warnings(warnings, *["get-basin-config"] * 3)


@on_both_clients
class Reads(ServerCase):
    def test_the_feed_in_memory_has_the_same_events(self) -> None:
        def outcomes(feed: EventStream) -> list[object]:
            feed.set_up()
            for name in ["ann", "bob", "ann"]:
                feed.for_stream(name).append([Event("paid", [name], 1, metadata={"trace": "t"})])
            erasures = [feed.for_stream("bob").erase(PAID, dry_run=dry_run) for dry_run in (True, False, False)]
            events = feed.read().events + feed.read([{"stream": "ann"}]).events
            return [*erasures, *(replace(one, id=None, timestamp=0, metadata=set(one.metadata)) for one in events)]

        self.assertEqual(outcomes(self.new_stream(MemoryStore(), "$all", erased="deliver")), outcomes(self.feed))

    def test_a_copy_has_the_time_of_its_original_whatever_headers_that_has(self) -> None:
        self.feed.set_up()
        headers = [["type", "paid"], ["leat-timestamp", "soon"], ["leat-seq-num", "9"], ["leat-type", "record"]]
        self.post("ann", "records", {"records": [{"timestamp": 1_234, "headers": headers, "body": "1"}]})
        copy, original = self.feed.last(PAID), self.feed.for_stream("ann").last(PAID)
        self.assertEqual(
            [(one.timestamp, one.stream_position) for one in (copy, original)], [(1_234, 0), (1_234, None)]
        )
        self.assertEqual(column(self.feed, "time"), [1_234])

    def test_a_tenant_cannot_take_a_missing_stream_for_the_feed(self) -> None:
        self.feed.set_up()
        tenant = self.with_token("tenant/", "read", "append")
        tenant.set_up()
        self.assertEqual(tenant.for_stream("ann").state(TOTAL), 0)
        tenant.for_stream("ann").append(paid(1))
        for read in [
            tenant.read,
            lambda: tenant.state(TOTAL),
            lambda: column(tenant),
            lambda: next(tenant.follow()),
            lambda: next(tenant.watch(TOTAL)),
        ]:
            self.assertIn("auto_prefix_streams", str(self.assert_fails("stream_not_found", read)))

    def test_a_link_reads_the_events_of_its_query(self) -> None:
        self.feed.set_up()
        self.feed.for_stream("ann").append([*paid(1), Event("noted", data=2)])
        for subject, rights in [(PAID, {}), (TOTAL, {}), (PAID, {"only_events": PAID})]:
            link = self.with_token("", "read", **rights).link(subject)
            without_query = f"{link.url}/v1/streams/$all/events?basin={self.basin}&link={link.link}"
            for url in [link.events_url, without_query]:
                with urlopen(url) as response:
                    self.assertEqual([event["data"] for event in json.load(response)["events"]], [1])

    def test_a_link_works_for_a_feed_of_any_name_and_a_stream_is_asked_once(self) -> None:
        self.create_basin()
        self.enable(name="changes")
        ann = self.feed.for_stream("ann")
        ann.append(paid(1))
        with recorded_requests() as requests:
            ann.link(PAID)
            ann.link(PAID)
        self.assertEqual(methods(requests), ["GET", "POST", "POST"])
        with urlopen(ann.for_stream("changes").link(PAID).events_url) as response:
            self.assertEqual([event["data"] for event in json.load(response)["events"]], [1])

    def test_a_model_fails_only_if_it_reads_the_data_of_a_reference(self) -> None:
        self.create_basin()
        self.enable(bodies=False)
        self.feed.for_stream("ann").append(paid(1) * 2)
        last = self.feed.last(PAID)
        self.assertEqual((last.stream_position, last.data), (1, None))
        declared = self.new_stream(name="$all", events=PAYMENT)
        for feed, query in [(self.feed, PAID), (self.feed, PAYMENT.query()), (declared, PAID)]:
            error = self.assert_fails("bad_event", feed.state, Model("total", query, 0, TOTAL.apply))
            self.assertEqual(error.position, last.position - 1)
            self.assertRegex(str(error), "only a reference.*for_stream")
            types = Model("types", query, [], lambda types, event: [*types, event.type])
            with self.assertNoLogs("leat_events"):
                self.assertEqual(feed.state(types), ["paid"] * 2)

    def test_an_erasure_in_a_feed_of_any_name_needs_copies_only(self) -> None:
        self.create_basin()
        self.enable(name="changes")
        self.feed.for_stream("ann").append(paid(1))
        changes = self.feed.for_stream("changes")
        changes.read()
        for dry_run in [True, False]:
            self.assertIn("copies_only", str(self.assert_fails("invalid", changes.erase, PAID, dry_run=dry_run)))
        self.assertRaisesRegex(TypeError, "copies_only must be", changes.erase, PAID, copies_only="yes")
        self.assertEqual(changes.erase(PAID, copies_only=True, confirm_all=True).events, 1)


class Deliveries(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.receivers = self.enterContext(Receivers())
        Thread(target=self.receivers.serve_forever, args=[0.01]).start()
        self.addCleanup(self.receivers.shutdown)
        self.create_basin()

    def subscribe(self, **options: Any) -> None:
        self.feed.subscribe("saga", url=self.receivers.url, query=PAID, **options)
        self.addCleanup(self.feed.unsubscribe, "saga")

    def receive(self) -> list[StoredEvent]:
        request = self.receivers.calls(self.basin, "saga").get(timeout=WAIT_SECONDS)
        return self.feed.receive(*request, subscription="saga").events

    def test_a_large_event_is_the_same_in_a_read_a_delivery_and_a_resend(self) -> None:
        self.feed.set_up()
        self.subscribe(batch_bytes=4_096)
        with recorded_requests() as requests:
            self.subscribe(batch_bytes=4_096)
        self.assertEqual(set(methods(requests)), {"GET"})
        self.assert_fails("other_subscription", self.feed.for_stream("ann").unsubscribe, "saga")
        self.post("ann", "records", {"records": [{"timestamp": 1, "headers": [["type", "paid"]], "body": "x" * 5_000}]})
        copy = self.feed.last(PAID)
        with self.assertNoLogs("leat_events", "WARNING"):
            self.assertEqual(self.receive(), [copy])
        path = f"basins/{self.basin}/subscriptions/saga"
        wait_until(lambda: call("GET", path)["position"] > copy.position)
        call("PATCH", path, {"paused": True, "position": copy.position})
        for change in [{"park": copy.position}, {"paused": False}, {"resend": "all"}]:
            call("PATCH", path, change)
        self.assertEqual(self.receive(), [copy])

    def test_a_reference_to_a_copy_needs_the_same_stream_and_stream_position(self) -> None:
        self.feed.set_up()
        ann = self.feed.for_stream("ann")
        ann.append(paid(1) + paid(2))
        first, second = self.post("$all", "events/query", {"query": PAID})["events"]

        def receive(**changes: object) -> StoredEvent:
            events = [first | {"data": None, "reference": True, **changes}]
            message = json.dumps({"subscription_id": "saga", "basin": self.basin, "events": events})
            return self.feed.receive_sqs(message, subscription="saga").events[0]

        self.assert_fails("other_history", receive, position=second["position"])
        self.assert_fails("other_history", receive, stream="bob")
        self.assertEqual(receive().data, 1)
        ann.erase(PAID)
        self.assertTrue(receive().erased)

    def test_a_reaction_fails_only_if_it_reads_the_data_of_a_reference(self) -> None:
        self.enable(bodies=False)
        self.subscribe()
        self.feed.for_stream("ann").append(paid(1))
        [event] = self.receive()
        self.assertIn("only a reference", str(self.assert_fails("bad_event", getattr, event, "data")))
        self.assertEqual(self.feed.for_stream(event.stream).last(as_of=event.stream_position).data, 1)
        self.assertEqual(PAYMENT.reaction(lambda typed, _: typed.stream)(event, None), "ann")
        self.assert_fails("bad_event", PAYMENT.reaction(lambda typed, _: typed.data), event, None)


class References(InMemory, FeedCase):
    def check_delivery(self, subscribed: EventStream, other: EventStream) -> None:
        """Only the subscribed client takes the reference, although all events have the same timestamp."""
        types = []

        def receive(headers: dict[str, str], body: bytes) -> None:
            self.assert_fails("other_history", other.receive, headers, body, subscription="saga")
            types.extend(event.type for event in subscribed.receive(headers, body, subscription="saga").events)

        self.feed.set_up()
        ann = self.feed.for_stream("ann")
        ann.set_up()
        subscribed.subscribe("saga", url="https://receiver.example/", query=[{"types": ["large"]}], batch_bytes=4_096)
        ann.append([*paid(1), Event("large", data="x" * 5_000), *paid(2)])
        self.store.deliver("saga", receive)
        self.assertEqual(types, ["large"])

    def test_the_feed_refuses_the_reference_of_a_stream(self) -> None:
        self.check_delivery(self.feed.for_stream("ann"), self.feed)

    def test_a_stream_refuses_the_reference_of_the_feed(self) -> None:
        self.check_delivery(self.feed, self.feed.for_stream("ann"))


class Concurrency(InMemory, FeedCase):
    def test_two_streams_run_at_once(self) -> None:
        self.feed.set_up()
        self.feed.subscribe("saga", url="https://receiver.example/", query=PAID)
        for name in ["eve", "ann", "bob", "ann"]:
            self.feed.for_stream(name).append([Event("paid", ["common"])])
        both = Barrier(2, timeout=WAIT_SECONDS)
        done = []

        def react(event: StoredEvent, _: object) -> None:
            # The first event of a call runs alone.
            if event.stream != "eve" and event.stream_position == 0:
                both.wait()
            done.append((event.stream, event.stream_position))

        with self.assertNoLogs("leat_events", "WARNING"):
            self.store.deliver("saga", self.feed.lambda_handler({"saga": react}, concurrency=4))
        self.assertEqual([position for name, position in done if name == "ann"], [0, 1])

    def test_an_event_waits_for_its_stream_unless_tags_are_the_keys(self) -> None:
        events = [{"stream": stream, "tags": [tag]} for stream, tag in ["ax", "bx", "ay", "by"]]
        events += [{"stream": "c", "tags": [], "reference": True}, {"stream": "d", "tags": [], "lost": True}]
        self.assertEqual(predecessors_of(events, None), [-1, -1, 0, 1, -1, 4])
        self.assertEqual(predecessors_of(events, "x"), [-1, 0, -1, 2, 3, 4])
        self.assertEqual(predecessors_of([{"tags": ["x"]}, {"tags": ["y"]}], None), [-1, 0])

    def test_concurrency_on_one_stream_warns_once(self) -> None:
        ann = self.feed.for_stream("ann")
        ann.set_up()
        ann.subscribe("saga", url="https://receiver.example/", batch_events=1)
        ann.append(paid(1) * 2)
        with recorded_warnings() as warnings:
            self.store.deliver("saga", ann.lambda_handler({"saga": lambda *_: None}, concurrency=4))
        self.assert_warnings(warnings, "add group_by_tag")
