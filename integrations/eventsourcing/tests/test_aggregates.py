"""Events and snapshots of aggregates, also with lost requests and responses."""

import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from itertools import product

from eventsourcing.persistence import (
    DataError,
    InfrastructureFactoryError,
    IntegrityError,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    StoredEvent,
)
from eventsourcing.popo import POPOAggregateRecorder
from leat_eventsourcing import UnknownOutcomeError
from support import EVENTS, URL, WAIT_SECONDS, LeatCase, call, events


class BothModules:
    def setUp(self):
        super().setUp()
        self.recorder = self.new_factory().aggregate_recorder()

    def faulty(self, *faults):
        return self.new_factory(LEAT_URL=self.proxy(*faults)).aggregate_recorder()

    def test_selections_are_those_of_the_recorder_in_memory(self):
        for purpose, versions in [("events", [3, 4, 5, 6, 7]), ("snapshots", [2, 5, 6, 8])]:
            recorder, model = self.new_factory().aggregate_recorder(purpose), POPOAggregateRecorder()
            recorder.insert_events(events(*versions))
            model.insert_events(events(*versions))
            for gt, lte, desc, limit in product([None, 0, 4], [None, 1, 6, 9], [False, True], [None, 1, 2]):
                query = {"gt": gt, "lte": lte, "desc": desc, "limit": limit}
                self.assertEqual(recorder.select_events("a", **query), model.select_events("a", **query), query)

    def test_a_stream_that_is_longer_than_one_read_is_read_completely(self):
        self.recorder.insert_events(events(*range(1_000)))
        self.recorder.insert_events(events(1_000))
        self.assertEqual(self.recorder.select_events("a"), events(*range(1_001)))

    def test_a_late_snapshot_is_dropped(self):
        snapshots = self.new_factory().aggregate_recorder("snapshots")
        snapshots.insert_events(events(20, 10, 20, 30))
        self.assertEqual(snapshots.select_events("a"), events(20, 30))

    def test_one_of_several_simultaneous_writers_wins(self):
        with ThreadPoolExecutor(8) as pool:
            saves = [pool.submit(self.recorder.insert_events, events(1)) for _ in range(8)]
        self.assertCountEqual([type(save.exception()) for save in saves], [type(None)] + [IntegrityError] * 7)

    def test_what_is_refused_stores_nothing(self):
        for error, batch in [
            *self.refused,
            (IntegrityError, events(1, 1)),
            (DataError, [StoredEvent("a", 1, "topic", bytes(9 << 20))]),
            (DataError, events(*range(1_001))),
            (DataError, [StoredEvent("a", 1, "topic", bytes(1 << 20))]),
            (DataError, events(1, of="a" * 600)),
        ]:
            self.assertRaises(error, self.recorder.insert_events, batch)
        self.assert_nothing_is_stored()

    def test_streams_get_infinite_retention_however_the_basin_creates_them(self):
        for index, config in enumerate([{}, {"create_stream_on_append": True}, {"create_stream_on_read": True}]):
            basin = f"{self.basin}-{index}"
            call("POST", "basins", {"basin": basin, "config": config})
            self.new_factory(LEAT_BASIN=basin).aggregate_recorder().insert_events(events(1))
            self.assertEqual(call("GET", f"streams/{self.stream}?basin={basin}")["retention_policy"], {"infinite": {}})

    def test_wrong_settings_are_named(self):
        wrong = {"LEAT_URL": "", "LEAT_BASIN": "short", "LEAT_TIMEOUT": "soon", "LEAT_SNAPSHOT_BASIN": self.basin}
        for key, value in [*wrong.items(), ("LEAT_URL", f"{URL}?a=b"), ("LEAT_ERASED", "yes"), ("LEAT_TOKEN", "a\nb")]:
            with self.assertRaisesRegex(InfrastructureFactoryError, key):
                self.new_factory(**{key: value}).aggregate_recorder("snapshots")
        self.assertRaisesRegex(OperationalError, "token", self.new_factory(LEAT_TOKEN="wrong").aggregate_recorder)

    def test_no_error_quotes_a_token_or_a_password(self):
        for key, value in [("LEAT_URL", "http://ann:secret@127.0.0.1"), ("LEAT_TOKEN", "secret-1\nsecret-2")]:
            with self.assertRaisesRegex(InfrastructureFactoryError, key) as raised:
                self.new_factory(**{key: value})
            self.assertNotIn("secret", str(raised.exception))

    def test_a_recorder_works_on_both_sides_of_a_fork(self):
        child = multiprocessing.get_context("fork").Process(target=self.recorder.insert_events, args=[events(1)])
        child.start()
        self.addCleanup(child.kill)
        child.join(WAIT_SECONDS)
        self.assertEqual(self.recorder.select_events("a"), events(1))

    def test_an_append_succeeds_once_if_requests_and_responses_are_lost(self):
        self.faulty(lambda send: send()).insert_events(events(1, 2))
        self.faulty(lambda _: None).insert_events(events(3))
        self.faulty(lambda _: None, lambda send: send()).insert_events(events(4))
        self.assertEqual(self.recorder.select_events("a"), events(1, 2, 3, 4))

    def test_a_200_that_is_not_from_leat_is_no_acknowledgement(self):
        self.faulty(b'{"errorMessage":"timed out"}').insert_events(events(1))
        self.assertEqual(self.recorder.select_events("a"), events(1))

    def test_after_a_lost_request_an_equal_event_of_another_writer_is_a_conflict(self):
        faulty = self.faulty(lambda _: self.recorder.insert_events(events(1)))
        self.assertRaises(IntegrityError, faulty.insert_events, events(1))
        self.assertEqual(self.recorder.select_events("a"), events(1))

    def test_after_a_lost_response_a_later_event_of_another_writer_is_no_conflict(self):
        self.faulty(lambda send: (send(), self.recorder.insert_events(events(2)))).insert_events(events(1))
        self.assertEqual(self.recorder.select_events("a"), events(1, 2))

    def test_an_outcome_that_cannot_be_read_is_unknown(self):
        factory = self.new_factory(LEAT_URL=self.proxy(lambda send: (send(), factory.close())))
        closed = factory.aggregate_recorder()
        self.assertRaises(UnknownOutcomeError, closed.insert_events, events(1))
        self.assertRaises(InterfaceError, closed.insert_events, events(2))
        faulty = self.faulty(lambda send: (send(), call("DELETE", f"streams/{self.stream}?basin={self.basin}")))
        self.assertEqual(faulty.select_events("a"), events(1))
        self.assertRaises(UnknownOutcomeError, faulty.insert_events, events(2))

    def test_a_state_comes_back_byte_for_byte(self):
        json = [
            b'{ "data" : 1.10,"a":"\\u00fc\xc3\xbc","a":1e400}',
            b' {"a":\n1}\r\n',
            b'",\\"data\\":"',
            b'"\\ud800"',
            b"null",
            b"9" * 5_000,
        ]
        states = [*json, b"", b" ", b" \xff\n", b"\xef\xbb\xbf{}", b"[" * 200 + b"]" * 200]
        saved = [StoredEvent("a:1 +&\n", version, "größe", state) for version, state in enumerate(states)]
        self.recorder.insert_events(saved)
        self.assertEqual(self.recorder.select_events("a:1 +&\n"), saved)


class StreamForEachAggregate(BothModules, LeatCase):
    stream = "Test%2Fa"
    refused = ((NotSupportedError, events(1) + events(1, of="b")), (IntegrityError, events(1, 3)))

    def assert_nothing_is_stored(self):
        self.assertEqual(call("GET", f"streams?basin={self.basin}")["streams"], [])

    def test_a_foreign_record_is_an_error(self):
        self.post("Test/b", "records", {"records": [{"body": "text"}]})
        self.assertRaisesRegex(DataError, "has not written", self.recorder.select_events, "b")

    def test_records_of_earlier_releases_are_read_and_continued(self):
        headers = [["topic", "topic"], ["version", "1"], ["id-type", "text"], ["append-id", "0" * 32]]
        self.post("Test/a", "records", {"records": [{"headers": headers, "body": "{}"}]})
        self.recorder.insert_events(events(2))
        self.assertEqual(self.recorder.select_events("a"), [StoredEvent("a", 1, "topic", b"{}"), *events(2)])


class OneStream(BothModules, LeatCase):
    module, stream, refused = EVENTS, "Test", ()

    def assert_nothing_is_stored(self):
        self.assertEqual(call("GET", f"streams/Test/events?basin={self.basin}")["events"], [])

    def test_a_foreign_event_is_an_error(self):
        self.post("Test", "events", {"events": [{"type": "foreign", "tags": ["aggregate:b"]}]})
        self.assertRaisesRegex(DataError, "has not written", self.recorder.select_events, "b")
