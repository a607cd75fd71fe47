"""Reads and appends of `leat_events`."""

import json
import pickle
import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from support import (
    URL,
    WAIT_SECONDS,
    ClientCase,
    attempts,
    call,
    everywhere,
    needs_leat,
    positions,
    recorded_requests,
    slow,
    wait_until,
)

import leat_events
from leat_events import (
    Appended,
    Condition,
    Cursor,
    Event,
    EventStream,
    UnknownOutcomeError,
)
from leat_events.transport import Transport

A = [{"tags": ["a"]}]


@everywhere
class Client(ClientCase):
    def test_events_come_back_as_they_were_appended(self):
        data = [{"ü": [1, 2.5, None], "data": 1 << 70}, "text", 0, False, b"\xff", None]
        self.assertEqual(
            self.stream.append([Event("t", ["a", "b +&"], one, metadata={"by": "me"}) for one in data]), Appended(0, 5)
        )
        found = [
            (event.type, event.tags, event.data, event.metadata)
            for event in self.stream.read([{"tags": ["b +&"]}]).events
        ]
        self.assertEqual(found, [("t", ["a", "b +&"], one, {"by": "me"}) for one in data])

    def test_a_condition_fails_only_for_a_match_after_its_cursor(self):
        empty = self.stream.read(A).cursor
        self.stream.append([Event("t", ["b"])])
        self.stream.append([Event("t", ["a"])], Condition(A, empty))
        for condition in [Condition(A, empty), Condition(A)]:
            self.assertEqual(
                self.assert_fails("condition_failed", self.stream.append, [Event("t")], condition).position, 1
            )
        self.assertEqual(
            self.stream.append([Event("t")], Condition(A, self.stream.read(A, limit=1, backwards=True).cursor)).first, 2
        )

    @slow
    def test_reads_cover_several_pages_in_both_directions(self):
        self.assertIsNone(self.stream.last(A))
        for _ in range(2):
            self.stream.append([Event("t", ["a"])] * 600 + [Event("t", ["b"])])
        matches = [*range(600), *range(601, 1_201)]
        for limit in [None, 1, 1_100]:
            self.assertEqual(positions(self.stream.read(A, limit=limit)), matches[:limit])
            backwards = self.stream.read(A, limit=limit, backwards=True)
            self.assertEqual((positions(backwards), backwards.cursor.position), (matches[::-1][:limit], 1_201))
        after = self.stream.read(A, limit=2).cursor
        self.assertEqual(positions(self.stream.read(A, after=after, before=5)), [2, 3, 4])
        self.assertEqual(positions(self.stream.read(A, after=after, before=5, backwards=True)), [4, 3, 2])
        self.assertEqual([len(batch.events) for batch in self.stream.catch_up(A)], [1_000, 200])
        self.assertEqual((self.stream.last(A).position, self.stream.last().position), (1_200, 1_201))

    @slow
    def test_a_large_page_arrives_in_batches_with_cursors_of_their_own(self):
        for size in [1_000, 1_000, 1_000, 500]:
            self.stream.append([Event("t", ["a"])] * size)
        self.stream.append([Event("t", ["b"])])
        batches = [(b.events[0].position, len(b.events), b.cursor.position) for b in self.stream.catch_up(A)]
        self.assertEqual(batches, [(0, 1_000, 999), (1_000, 1_000, 1_999), (2_000, 1_000, 2_999), (3_000, 500, 3_500)])
        following = self.stream.follow(A)
        self.assertEqual([next(following).cursor.position for _ in range(2)], [999, 1_999])
        self.stream.close()
        self.assertEqual(list(following), [])

    def test_a_long_query_travels_in_the_body(self):
        query = [{"tags": [f"{n}:{'ü' * 100}"]} for n in range(250)]
        self.stream.append([Event("t", query[-1]["tags"]), Event("t")], Condition(query))
        with recorded_requests() as requests:
            self.assertEqual((positions(self.stream.read(query)), self.stream.last(query).position), ([0], 0))
        self.assertEqual({request.method for request in requests}, {"POST"})

    def test_a_follower_gets_new_events_until_the_client_is_closed(self):
        follower = self.new_stream()
        found = (event.position for batch in follower.follow(A) for event in batch.events)
        with ThreadPoolExecutor() as pool, follower:
            for expected in [1, 3]:
                waiting = pool.submit(next, found)
                self.stream.append([Event("t", ["b"]), Event("t", ["a"])])
                self.assertEqual(waiting.result(WAIT_SECONDS), expected)
            rest = pool.submit(list, found)
        self.assertEqual(rest.result(), [])

    @needs_leat
    def test_a_cursor_that_does_not_fit_is_refused(self):
        self.stream.append([Event("t")] * 2)
        cursor = self.stream.read().cursor
        self.assert_fails("beyond_end", self.stream.read, after=Cursor(9, None), limit=1)
        call("DELETE", f"streams/shop?basin={self.basin}")
        self.stream.set_up()
        self.stream.append([Event("t")] * 3)
        self.assert_fails("other_history", self.stream.read, after=cursor)
        self.assert_fails("other_history", self.stream.append, [Event("t")], Condition(A, cursor))

    @needs_leat
    def test_a_read_or_model_that_would_miss_expired_events_fails(self):
        seats = leat_events.capacity(5, A[0])
        self.stream.append([Event("t", ["a"])] * 2)
        cursor = self.stream.read().cursor
        self.assertEqual(self.stream.state(seats), 3)
        call("PATCH", f"streams/shop?basin={self.basin}", {"retention_policy": {"age": 1}})
        wait_until(lambda: not call("GET", f"streams/shop/events?basin={self.basin}")["events"])
        for read, argument in [(self.stream.read, A), (self.stream.last, A), (self.stream.state, seats)]:
            error = self.assert_fails("events_gone", read, argument)
            self.assertEqual(error.oldest, 2)
            self.assertRegex(str(error), "Check the retention.*--untrim.*, which leaves out the missing events$")
        self.assertEqual(self.stream.read(A, after=cursor).events, [])

    def test_an_erased_event_is_an_error_unless_it_is_delivered_or_skipped(self):
        self.stream.append([Event("t", ["a"], "secret")] * 3)
        self.stream.erase(positions=[2])
        for read in [self.stream.read, self.stream.last]:
            self.assertEqual(self.assert_fails("event_erased", read, A).position, 2)
        delivered = self.new_stream(erased="deliver").last(A)
        self.assertEqual((delivered.erased, delivered.type, delivered.tags, delivered.data), (True, "t", ["a"], None))
        skipping = self.new_stream(erased="skip")
        self.assertEqual((positions(skipping.read(A)), skipping.last(A).position), ([0, 1], 1))

    @needs_leat
    def test_a_lost_event_is_an_error_unless_it_is_skipped(self):
        self.stream.append([Event("t", ["a"])])
        self.post("shop", "records", {"records": [{"headers": [["leat-lost", "true"]]}]})
        self.assert_fails("event_lost", self.new_stream(erased="skip").read, A)
        self.assertEqual(positions(self.new_stream(lost="skip").read(A)), [0])

    @needs_leat
    def test_an_append_is_stored_once_if_requests_and_responses_are_lost(self):
        faults = [lambda send: send(), lambda _: None, b'{"errorMessage":"timed out"}']
        for position, fault in enumerate(faults):
            appended = self.new_stream(self.proxy(fault)).append([Event("t")])
            self.assertEqual((appended.first, appended.is_repeat), (position, False))
        self.assertEqual(positions(self.stream.read()), [0, 1, 2])

    def test_a_repeat_of_an_own_id_is_reported(self):
        self.assertEqual([self.stream.append([Event("t", id="x")]).is_repeat for _ in range(2)], [False, True])
        self.assert_fails("id_in_use", self.stream.append, [Event("other", id="x")])

    @needs_leat
    def test_an_unknown_outcome_can_be_repeated(self):
        data = {"n": 1}
        with attempts(1), self.assertRaises(UnknownOutcomeError) as raised:
            self.new_stream(self.proxy(lambda send: send())).append([Event("t", data=data)])
        data["n"] = 2
        if self.client is EventStream:
            self.assertEqual(raised.exception.repeat(), Appended(0, 0))
        # A pool of processes passes errors in this way.
        copy = pickle.loads(pickle.dumps(raised.exception))
        self.assertEqual((str(copy), self.stream.repeat(copy)), (str(raised.exception), Appended(0, 0)))
        self.assertRaisesRegex(TypeError, "method repeat of a client", copy.repeat)
        self.assertRaisesRegex(ValueError, "was for 'shop'", self.new_stream(name="other").repeat, copy)
        self.assertEqual([event.data for event in self.stream.read().events], [{"n": 1}])

    @needs_leat
    def test_an_append_that_has_reached_no_server_is_not_unknown(self):
        # A port that is bound without a listener refuses connections.
        port = self.enterContext(socket.socket())
        port.bind(("127.0.0.1", 0))
        with attempts(2):
            self.assert_fails(
                "no_answer", self.new_stream(f"http://127.0.0.1:{port.getsockname()[1]}").append, [Event("t")]
            )

    def test_a_repeat_needs_the_same_ids_types_tags_and_data(self):
        first, second = Event("t", ["a", "b"], {"x": 1, "y": 2}, id="x"), Event("t", id="y")
        self.stream.append([first, second], Condition(A))
        same = Event("t", ["b", "a"], b'{"y": 2, "x": 1}', id="x", metadata={"attempt": "2"})
        self.assertEqual(self.stream.append([same, second], Condition(A)), Appended(0, 1))
        self.assertEqual(self.stream.append([same], Condition(A)), Appended(0, 0))
        for events in [
            [replace(first, data=1)],
            [replace(first, tags=["a"])],
            [first, Event("t", id="z")],
            [first, second, second],
        ]:
            self.assertEqual(self.assert_fails("id_in_use", self.stream.append, events).position, 0)
        self.stream.erase(A)
        self.assertEqual(self.assert_fails("id_in_use", self.stream.append, [first]).reason, "erased")
        # Leat looks for the id only after the cursor of a condition.
        self.assertEqual(self.stream.append([first], Condition(A, Cursor(0, None))).first, 2)

    def test_a_cursor_of_another_stream_or_beyond_the_end_is_refused(self):
        other = self.new_stream(name="other")
        self.assert_fails("stream_not_found", other.read)
        other.set_up()
        for code, cursor in [("other_history", other.read().cursor), ("beyond_end", Cursor(0, None))]:
            self.assert_fails(code, self.stream.read, after=cursor)
            self.assert_fails(code, self.stream.append, [Event("t")], Condition(A, cursor))
        self.basin += "-missing"
        self.assert_fails("basin_not_found", self.new_stream().append, [Event("t")])
        self.basin = "short"
        self.assert_fails("bad_json", self.new_stream().set_up)

    @slow
    def test_each_limit_takes_its_value_and_refuses_more(self):
        append = lambda *arguments, **options: self.stream.append([Event(*arguments, **options)])
        names = lambda count, length=1: [f"{n:0{length}}" for n in range(count)]
        for most, action in [
            (1_000, lambda n: self.stream.append([Event("t")] * n)),
            (100, lambda n: append("t", names(n))),
            (512, lambda n: append("t" * n)),
            (256, lambda n: append("t", ["ü" * n])),
            (512, lambda n: append("t", id="i" * n)),
            (100, lambda n: append("t", data=json.loads("[" * n + "]" * n))),
            ((1 << 20) - 22, lambda n: append("t", data="x" * n, id="i")),
            (256, lambda n: self.stream.read([{"tags": [name]} for name in names(n)])),
            (1_024, lambda n: self.stream.read([{"types": names(n)}])),
            (128, lambda n: self.stream.read([{"types": names(n, 512)}])),
            (512, lambda n: self.stream.append([Event("t")], Condition([{"tags": ["a" * n]}]))),
            (1_000, lambda n: self.stream.erase(positions=range(n), dry_run=True)),
        ]:
            self.assert_fails("invalid", action, most + 1)
            action(most)

    def test_what_leat_refuses_has_its_code(self):
        for code, event in [
            ("invalid", Event("")),
            ("invalid", Event("t", [""])),
            ("invalid", Event("t", id="")),
            ("invalid", Event("t", metadata={"tag": "a"})),
            ("invalid", Event("t", metadata={"leat-lost": "true"})),
            ("bad_json", Event(7)),
            ("bad_json", Event("t", metadata={"attempt": 1})),
        ]:
            self.assert_fails(code, self.stream.append, [Event("t"), event])
        self.assert_fails("invalid", self.stream.read, [{"stream": "shop"}])
        self.assert_fails("bad_query", self.stream.read, before=-1)
        self.assertEqual(self.stream.read().events, [])

    @slow
    def test_a_page_ends_at_one_mebibyte(self):
        for _ in range(3):
            self.stream.append([Event("t", data="x" * 400_000)])
        self.assertEqual([positions(batch) for batch in self.stream.catch_up()], [[0, 1], [2]])
        self.assertEqual(positions(self.stream.read(backwards=True)), [2, 1, 0])

    def test_no_error_quotes_a_token_or_a_password(self):
        for name, action in [
            ("token", lambda: EventStream(URL, self.basin, "s", token="secret-1\nsecret-2\n")),
            ("token", lambda: Transport(URL, "secret-1\nsecret-2\n", 30)),
            ("url", lambda: EventStream("http://ann:secret@127.0.0.1", self.basin, "s")),
            ("url", lambda: EventStream(f"{URL}?link=secret", self.basin, "s")),
        ]:
            with self.assertRaisesRegex(ValueError, f"{name} must be") as raised:
                action()
            self.assertNotIn("secret", str(raised.exception))

    def test_bad_input_is_named_and_stores_nothing(self):
        for error, text, action in [
            (ValueError, "url must be", lambda: self.new_stream(f"{URL}?basin=shop")),
            (ValueError, "name of a stream", lambda: EventStream(URL, self.basin, "..")),
            (ValueError, "erased must be", lambda: self.new_stream(erased="yes")),
            (ValueError, "timeout must be", lambda: self.new_stream(timeout=0)),
            (ValueError, "limit must be", lambda: self.stream.read(limit=0)),
            (TypeError, "tags of an event", lambda: Event("t", "a")),
            (TypeError, "tags of a query", lambda: self.stream.read([{"tags": "a"}])),
            (TypeError, "item of a query", lambda: self.stream.read([{"tag": ["a"]}])),
            (TypeError, "query must be a list", lambda: self.stream.follow({"tags": ["a"]})),
            (TypeError, "Cursor of a read", lambda: self.stream.read(after=3)),
            (TypeError, "list of Event", lambda: self.stream.append(Event("t"))),
            (TypeError, "must be a Condition", lambda: self.stream.append([Event("t")], A)),
            (ValueError, "at least one event", lambda: self.stream.append([])),
            (ValueError, "not JSON compliant", lambda: self.stream.append([Event("t", data=float("nan"))])),
            (leat_events.LeatError, "1 MiB", lambda: self.stream.append([Event("t", data="x" * (3 << 20))])),
        ]:
            self.assertRaisesRegex(error, text, action)
        self.assertEqual(self.stream.read().events, [])
