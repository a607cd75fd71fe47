"""What only `leat_eventsourcing.events` does: saves across aggregates, tracking, systems and DCB."""

import warnings
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from unittest.mock import patch

from eventsourcing import system
from eventsourcing.application import Application
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent, DCBQuery, DCBQueryItem
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import (
    DataError,
    InfrastructureFactoryError,
    IntegrityError,
    StoredEvent,
    Tracking,
)
from eventsourcing.popo import POPOApplicationRecorder, POPOTrackingRecorder
from eventsourcing.tests.projection import Counters
from leat_eventsourcing import LostEventError
from leat_eventsourcing.events.aggregates import LeatAggregateRecorder
from support import EVENTS, WAIT_SECONDS, LeatCase, call, events, wait_until


class Tally(Counters, system.Follower):
    pass


class Events(LeatCase):
    module = EVENTS

    def setUp(self):
        super().setUp()
        self.recorder = self.new_factory().process_recorder()

    def overtaken(self, action):
        """A recorder whose first append arrives after this action."""
        return self.new_factory(LEAT_URL=self.proxy(lambda _: action())).process_recorder()

    def test_a_save_of_any_size_is_stored_completely_or_not_at_all(self):
        for aggregates, versions in [(2, 2), (2, 150), (300, 1)]:
            batch = [event for n in range(aggregates) for event in events(*range(versions), of=f"{versions}-{n}")]
            rival = [batch.pop(-2)]
            overtaken = self.overtaken(lambda rival=rival: self.recorder.insert_events(rival))
            head = self.recorder.max_notification_id() or 0
            for recorder in [overtaken, self.recorder]:
                self.assertRaises(IntegrityError, recorder.insert_events, batch + rival)
            overtaken = self.overtaken(lambda n=versions: self.recorder.insert_events(events(n, of="unrelated")))
            self.assertEqual(overtaken.insert_events(batch), list(range(head + 3, head + 3 + len(batch))))

    def test_notifications_are_those_of_the_recorder_in_memory(self):
        model = POPOApplicationRecorder()
        saved = [StoredEvent("ab"[n % 2], n, "xyx"[n], b"{}") for n in range(3)]
        self.assertEqual(self.recorder.insert_events(saved, tracking=Tracking("up", 1)), model.insert_events(saved))
        self.assertEqual(self.recorder.insert_events([], tracking=Tracking("up", 2)), [])
        self.assertEqual(self.recorder.max_notification_id(), 3)
        for *query, inclusive in product([None, 1, 3, 50], [1, 9], [None, 0, 2], [(), ["x"]], [True, False]):
            if query[0] == 50 and not inclusive:
                continue
            found, expected = (
                of.select_notifications(*query, inclusive_of_start=inclusive) for of in (self.recorder, model)
            )
            self.assertEqual(found, expected, query)
        self.assertRaisesRegex(
            DataError, "beyond the end", self.recorder.select_notifications, 50, 1, inclusive_of_start=False
        )
        self.assertRaisesRegex(DataError, "beyond the end", next, self.recorder.subscribe(gt=50))

    def test_a_tracked_save_that_is_overtaken_succeeds_only_with_a_higher_position(self):
        def save(position, rival):
            overtaken = self.overtaken(lambda: self.recorder.insert_tracking(Tracking("up", rival)))
            overtaken.insert_events(events(position), tracking=Tracking("up", position))

        self.assertRaises(IntegrityError, save, 1, rival=1)
        self.assertRaises(IntegrityError, save, 2, rival=3)
        save(5, rival=4)
        self.assertEqual((self.recorder.select_events("a"), self.recorder.max_tracking_id("up")), (events(5), 5))

    def test_each_runner_continues_a_system_where_the_last_one_has_stopped(self):
        runners = [
            system.SingleThreadedRunner,
            system.MultiThreadedRunner,
            system.NewSingleThreadedRunner,
            system.NewMultiThreadedRunner,
        ]
        for count, runner_class in enumerate(runners, 1):
            with runner_class(system.System([[Application, Tally]])) as runner:
                leader, follower = runner.get(Application), runner.get(Tally)
                recordings = leader.save(Aggregate(), Aggregate())
                follower.recorder.wait(leader.name, recordings[-1].notification.id, timeout=60)
                self.assertEqual(follower.get_count(Aggregate.Created), 2 * count)

    def test_a_dcb_subscription_waits_for_matches_until_it_is_stopped(self):
        recorder = self.new_factory().dcb_recorder()
        with ThreadPoolExecutor() as pool, recorder.subscribe(DCBQuery([DCBQueryItem(tags=["x"])])) as subscription:
            first = pool.submit(next, subscription)
            positions = [recorder.append([DCBEvent("type", b"", [tag])]) for tag in "yx"]
            self.assertEqual((positions, first.result(WAIT_SECONDS).position), ([1, 2], 2))
            rest = pool.submit(list, subscription)
        self.assertEqual(rest.result(), [])

    def test_a_dcb_read_beyond_the_end_is_empty_and_has_the_head(self):
        recorder = self.new_factory().dcb_recorder()
        for head in [None, 1, 2]:
            read = recorder.read(after=3)
            self.assertEqual((list(read), read.head), ([], head))
            recorder.append([DCBEvent("type", b"")])

    def test_half_of_an_emoji_is_read_as_the_replacement_character(self):
        self.post("Test", "events", {"events": [{"type": "reviewed", "data": {"text": "Great \ud83d"}}]})
        recorder = self.new_factory().dcb_recorder()
        kept = [rb'["\ud83d\ude00","\\ud83d"]', b"\xff" + rb"\ud83d"]
        recorder.append([DCBEvent("own", data) for data in kept])
        self.assertEqual([found.event.data for found in recorder.read()], [rb'{"text": "Great \ufffd"}', *kept])

    def test_a_query_that_a_condition_accepts_can_be_read(self):
        recorder = self.new_factory().dcb_recorder()
        tags = [f"{n}:{'ü' * 100}" for n in range(250)]
        query = DCBQuery([DCBQueryItem(tags=[tag]) for tag in tags])
        recorder.append([DCBEvent("type", b" 1\n", tags[-1:])], DCBAppendCondition(query))
        self.assertEqual([found.event.data for found in recorder.read(query)], [b" 1\n"])
        self.assertEqual(next(recorder.subscribe(query)).position, 1)

    def test_a_dcb_append_whose_response_is_lost_is_stored_once(self):
        for position, condition in enumerate([None, DCBAppendCondition(after=1)], 1):
            recorder = self.new_factory(LEAT_URL=self.proxy(lambda send: send())).dcb_recorder()
            self.assertEqual(recorder.append([DCBEvent("type", b"")], condition), position)
        self.assertEqual(recorder.read().head, 2)

    def test_a_lost_event_stops_reads_and_saves_until_it_is_skipped(self):
        self.recorder.insert_events(events(1))
        self.post("Test", "records", {"records": [{"headers": [["leat-lost", "true"]]}]})
        self.assertRaisesRegex(LostEventError, "position 1 .* LEAT_LOST=skip", self.recorder.select_events, "a")
        self.assertRaises(LostEventError, self.recorder.select_notifications, None, 10)
        self.assertRaises(LostEventError, self.recorder.insert_events, events(2))
        self.assertRaises(LostEventError, list, self.new_factory(LEAT_ERASED="skip").dcb_recorder().read())
        skipping = self.new_factory(LEAT_LOST="skip").process_recorder()
        self.assertEqual(skipping.insert_events(events(2)), [3])
        self.assertRaises(IntegrityError, skipping.insert_events, events(2))
        self.assertEqual(skipping.select_events("a"), events(1, 2))

    def test_expired_events_are_an_error(self):
        call("PATCH", f"streams/Test?basin={self.basin}", {"retention_policy": {"age": 1}})
        self.recorder.insert_events(events(1, 2))
        for desc in [False, True]:
            with self.assertRaisesRegex(DataError, "have expired.*--untrim"):
                wait_until(lambda desc=desc: not self.recorder.select_events("a", desc=desc))
        self.assertRaises(DataError, self.recorder.insert_events, events(1))

    def test_a_read_after_an_expired_event_fails_unless_it_reads_snapshots(self):
        snapshots = self.new_factory().aggregate_recorder("snapshots")
        for recorder, basin in [(snapshots, f"{self.basin}-snapshots"), (self.recorder, self.basin)]:
            recorder.insert_events(events(1, 2, 3))
            call("PATCH", f"streams/Test?basin={basin}", {"retention_policy": {"age": 1}})
            wait_until(lambda basin=basin: not call("GET", f"streams/Test/events?basin={basin}")["events"])
        self.assertRaisesRegex(DataError, "first 3 events .* expired", self.recorder.select_notifications, 2, 10)
        self.assertRaisesRegex(DataError, "first 3 events .* expired", next, self.recorder.subscribe(gt=1))
        self.assertEqual(self.recorder.select_notifications(4, 10), [])
        # The recorders found a version just before it expired, or before the stream was replaced by a shorter one.
        with patch.object(LeatAggregateRecorder, "_find", lambda _self, _id, version: version):
            for desc in [False, True]:
                self.assertRaisesRegex(
                    DataError, "first 3 events .* expired", self.recorder.select_events, "a", gt=1, desc=desc
                )
                self.assertEqual([snapshots.select_events("a", gt=gt, desc=desc) for gt in (1, 50)], [[], []])

    def test_a_running_application_notices_another_history_except_of_its_snapshots(self):
        snapshots = self.new_factory().aggregate_recorder("snapshots")
        for recorder, basin in [(self.recorder, self.basin), (snapshots, f"{self.basin}-snapshots")]:
            recorder.insert_events(events(1))
            self.assertEqual(recorder.select_events("a"), events(1))
            call("DELETE", f"streams/Test?basin={basin}")
        self.assertRaisesRegex(DataError, "start the application again", self.recorder.insert_events, events(2))
        self.assertRaisesRegex(DataError, "start the application again", self.recorder.select_events, "a")
        snapshots.insert_events(events(2))
        self.assertEqual(snapshots.select_events("a"), events(2))

    def test_snapshots_of_another_history_are_left_out(self):
        self.new_factory().aggregate_recorder("snapshots").insert_events(events(9))
        self.assertEqual(self.new_factory().aggregate_recorder("snapshots").select_events("a"), events(9))
        call("DELETE", f"streams/Test?basin={self.basin}")
        snapshots = self.new_factory().aggregate_recorder("snapshots")
        snapshots.insert_events(events(2))
        self.assertEqual(snapshots.select_events("a"), events(2))

    def test_a_token_for_streams_is_enough_after_the_first_start(self):
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": "Test"}, "ops": ["read", "append"]}
        token = call("POST", "access-tokens", {"id": self.basin, "scope": scope})["access_token"]
        recorder = self.new_factory(LEAT_TOKEN=token, CREATE_TABLE="no").process_recorder()
        self.assertEqual(recorder.insert_events(events(1), tracking=Tracking("up", 1)), [1])

    def test_a_wrong_module_and_a_stream_that_forgets_are_reported(self):
        self.new_factory("Old", PERSISTENCE_MODULE="leat_eventsourcing").aggregate_recorder().insert_events(events(1))
        self.assertRaisesRegex(InfrastructureFactoryError, "'Old/a'", self.new_factory("Old").application_recorder)
        with self.assertRaisesRegex(InfrastructureFactoryError, "VIEW_PERSISTENCE_MODULE"):
            self.new_factory("View").tracking_recorder(POPOTrackingRecorder)
        call("PATCH", f"streams/Test?basin={self.basin}", {"retention_policy": {"age": 600}})
        self.assertWarnsRegex(UserWarning, "after 600 seconds", self.new_factory().application_recorder)

    def test_a_retention_is_not_reported_if_the_first_event_makes_it_infinite(self):
        basin = f"{self.basin}-plain"
        call("POST", "basins", {"basin": basin})
        call("POST", f"streams?basin={basin}", {"stream": "BuiltIn"})
        call("POST", f"streams?basin={basin}", {"stream": "Chosen", "config": {"retention_policy": {"age": 604_800}}})
        with warnings.catch_warnings(action="error", category=UserWarning), self.assertNoLogs("leat_eventsourcing"):
            for version in [1, 2]:
                self.new_factory("BuiltIn", LEAT_BASIN=basin).application_recorder().insert_events(events(version))
        recorder = self.new_factory("Chosen", LEAT_BASIN=basin).application_recorder()
        with self.assertLogs("leat_eventsourcing") as logs:
            for version in [1, 2]:
                recorder.insert_events(events(version))
        self.assertEqual(len(logs.output), 1)
        self.assertWarnsRegex(
            UserWarning, "after 604800 seconds", self.new_factory("Chosen", LEAT_BASIN=basin).application_recorder
        )
