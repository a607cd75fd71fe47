"""Notifications from the feed, and the runners of eventsourcing that use them."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from tempfile import TemporaryDirectory
from unittest import skipUnless
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import (
    DataError,
    NotSupportedError,
    ProgrammingError,
    StoredEvent,
)
from eventsourcing.projection import EventSourcedProjectionRunner
from eventsourcing.system import (
    Follower,
    MultiThreadedRunner,
    NewSingleThreadedRunner,
    SingleThreadedRunner,
    System,
)
from eventsourcing.tests.projection import Counters
from leat_events.http.connections import Connections
from leat_events.transport import Response
from support import EVENTS, WAIT_SECONDS, LeatCase, call, wait_until


class FollowingCounters(Counters, Follower):
    name = "Counters"


def save(recorder, aggregate, version, topic="topic"):
    recorder.insert_events([StoredEvent(aggregate, version, topic, b"\xff")])


class Notifications(LeatCase):
    def test_notifications_are_the_events_of_one_application_in_order(self):
        recorder, other = self.new_factory().application_recorder(), self.new_factory("Test2").application_recorder()
        save(other, "a", 1)
        self.assertIsNone(recorder.max_notification_id())
        saved = [("a", 1, "x"), ("b", 1, "y"), ("a", 2, "x")]
        for event in saved:
            save(recorder, *event)
        save(other, "b", 1)
        every = recorder.select_notifications(None, 10)
        self.assertEqual([(n.originator_id, n.originator_version, n.topic) for n in every], saved)
        self.assertEqual([(n.id, n.state) for n in every], [(4, b"\xff"), (6, b"\xff"), (7, b"\xff")])
        self.assertEqual(recorder.max_notification_id(), 7)
        for start, limit, stop, topics, inclusive in product([0, 4, 9], [1, 9], [6, 99], ["x", "xy"], [True, False]):
            expected = [n for n in every if start + (not inclusive) <= n.id <= stop and n.topic in topics][:limit]
            found = recorder.select_notifications(start, limit, stop, list(topics), inclusive_of_start=inclusive)
            self.assertEqual(found, expected)
        self.assertEqual(recorder.select_notifications(50, 1), [])
        self.assertRaisesRegex(
            DataError, "beyond the end", recorder.select_notifications, 50, 1, inclusive_of_start=False
        )

    def test_a_selection_ends_although_another_application_keeps_writing(self):
        recorder, other = self.new_factory().application_recorder(), self.new_factory("Other").application_recorder()
        save(recorder, "a", 1)
        read_feed, versions = recorder.read_feed, [3, 2, 1]

        def read_after_a_write(*arguments):
            self.assertTrue(versions, "the selection goes on after the end of the feed")
            save(other, "b", versions.pop())
            return read_feed(*arguments)

        recorder.read_feed = read_after_a_write
        self.assertEqual(len(recorder.select_notifications(None, 10)), 1)

    def test_a_subscription_waits_for_events_until_it_is_stopped(self):
        recorder = self.new_factory().application_recorder()
        with ThreadPoolExecutor() as pool, recorder.subscribe(topics=["x"]) as subscription:
            first = pool.submit(next, subscription)
            save(recorder, "a", 1, "y")
            save(recorder, "a", 2, "x")
            self.assertEqual(first.result(WAIT_SECONDS).originator_version, 2)
            rest = pool.submit(list, subscription)
            self.assertRaisesRegex(DataError, "beyond the end", next, recorder.subscribe(gt=50))
        self.assertEqual(rest.result(), [])

    def test_a_subscription_learns_a_wait_that_fits_its_gateway(self):
        send, clock, cuts = Connections.send, time.monotonic, []

        async def send_through_gateway(connections, message):
            wait = int(dict(parse_qsl(urlsplit(message.target).query)).get("wait", 0))
            if wait >= 5:
                cuts.append(wait)
                return Response(524, "<html>", {})
            if wait > 0:
                save(recorder, "a", 2)
            return await send(connections, message)

        for module in ("leat_eventsourcing", EVENTS):
            cuts.clear()
            factory = self.new_factory(module.replace(".", "_"), PERSISTENCE_MODULE=module)
            recorder = factory.application_recorder()
            save(recorder, "a", 1)
            with (
                self.subTest(module=module),
                self.assertNoLogs("leat_events"),
                patch.object(Connections, "send", send_through_gateway),
                patch("time.monotonic", lambda: clock() + 5 * len(cuts)),
                recorder.subscribe(gt=recorder.max_notification_id()) as subscription,
            ):
                self.assertEqual((next(subscription).originator_version, len(cuts)), (2, 2))

    def test_a_new_feed_has_the_earlier_events_and_infinite_retention(self):
        call("POST", "basins", {"basin": self.basin})
        recorder = self.new_factory(CREATE_TABLE="no").application_recorder()
        save(recorder, "a", 1)
        self.assertRaisesRegex(ProgrammingError, "has no feed", recorder.select_notifications, None, 1)
        self.assertRaisesRegex(ProgrammingError, "has no feed", recorder.max_notification_id)
        self.assertEqual(len(self.new_factory().application_recorder().select_notifications(None, 10)), 1)
        self.assertEqual(call("GET", f"basins/{self.basin}/feed")["retention_policy"], {"infinite": {}})

    def recorder_with_feed(self, config):
        call("POST", "basins", {"basin": self.basin})
        call("PUT", f"basins/{self.basin}/feed", config)
        return self.new_factory().application_recorder()

    def test_a_feed_without_bodies_has_the_events_that_were_not_deleted(self):
        recorder = self.recorder_with_feed({"bodies": False, "retention_policy": {"infinite": {}}})
        save(recorder, "a", 1, "deleted")
        save(recorder, "b", 1, "kept")
        call("DELETE", f"streams/Test%2Fa?basin={self.basin}")
        save(recorder, "a", 1, "new")
        self.assertEqual([n.topic for n in recorder.select_notifications(None, 10)], ["kept", "new"])

    def test_expired_events_and_notifications_are_errors(self):
        config = {"retention_policy": {"age": 1}}
        with self.assertWarnsRegex(UserWarning, "deletes events after 1 seconds"):
            recorder = self.recorder_with_feed(config)
        call("PUT", f"streams/Test%2Fa?basin={self.basin}", config)
        save(recorder, "a", 1)
        for select in [lambda: recorder.select_notifications(None, 1), lambda: recorder.select_events("a")]:
            with self.assertRaisesRegex(DataError, "have expired"):
                wait_until(lambda select=select: not select())
        self.assertRaisesRegex(DataError, "have expired.*--untrim", save, recorder, "a", 1)

    def test_a_lost_event_is_an_error_until_the_reader_starts_after_it(self):
        recorder = self.new_factory().application_recorder()
        call(
            "POST", f"streams/Test%2Fa/records?basin={self.basin}", {"records": [{"headers": [["leat-lost", "true"]]}]}
        )
        save(recorder, "b", 1)
        self.assertRaisesRegex(DataError, "at id 2 are lost", recorder.select_notifications, None, 10)
        self.assertEqual(len(recorder.select_notifications(3, 10)), 1)

    @skipUnless("LEAT_TEST_FOLDER" in os.environ, "it needs the store")
    def test_after_a_restore_a_former_id_is_refused_and_a_new_reader_gets_all_events(self):
        def leat(*arguments):
            command = [os.environ["LEAT_BINARY"], *arguments, "--store", "./store", self.basin]
            subprocess.run(command, cwd=os.environ["LEAT_TEST_FOLDER"], env={}, check=True, stdout=subprocess.DEVNULL)

        url = os.environ["LEAT_URL"] = os.environ["LEAT_TEST_FOLDER_URL"]
        recorder = self.new_factory().application_recorder()
        save(recorder, "a", 1)
        former = recorder.max_notification_id()
        leat("backup", "--to", f"./{self.basin}")
        call("DELETE", f"basins/{self.basin}/feed", url=url)
        leat("restore", "--from", f"./{self.basin}", "--yes")
        self.assertRaisesRegex(DataError, "was restored", next, recorder.subscribe(gt=former))
        self.assertEqual([n.id for n in recorder.select_notifications(None, 10)], [recorder.max_notification_id()])
        self.assertIsNone(self.new_factory("Other").application_recorder().max_notification_id())

    def new_database(self):
        # With `:memory:`, each connection of the pool would have a database of its own.
        folder = self.enterContext(TemporaryDirectory())
        return {"COUNTERS_PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": f"{folder}/counters.db"}

    def test_a_projection_in_another_database_follows_an_application(self):
        classes = {"application_class": Application, "projection_class": Counters}
        with self.assertRaisesRegex(NotSupportedError, "Set COUNTERS_PERSISTENCE_MODULE"):
            EventSourcedProjectionRunner(**classes)
        with EventSourcedProjectionRunner(**classes, env=self.new_database()) as runner:
            [recording] = runner.app.save(Aggregate())
            runner.wait(runner.app.recorder.max_notification_id(), timeout=60)
            self.assertEqual(runner.projection.get_count(Aggregate.Created), 1)
            self.assertRaisesRegex(NotSupportedError, "max_notification_id", runner.wait, recording.notification.id)
            # On exit, the runner closes its database before it waits for the thread that uses it.
            runner.stop()
            runner._processing_thread.join(WAIT_SECONDS)

    def test_runners_that_pull_notifications_work_and_one_that_pushes_them_is_refused(self):
        system = System([[Application, FollowingCounters]])
        for count, runner_class in enumerate([SingleThreadedRunner, MultiThreadedRunner], 1):
            with runner_class(system, env=self.new_database()) as runner:
                leader, follower = runner.get(Application), runner.get(FollowingCounters)
                leader.save(Aggregate())
                follower.recorder.wait(leader.name, leader.recorder.max_notification_id(), timeout=60)
                self.assertEqual(follower.get_count(Aggregate.Created), count)
        with NewSingleThreadedRunner(system, env=self.new_database()) as runner, self.assertRaises(NotSupportedError):
            runner.get(Application).save(Aggregate())
