"""Erased events in both modules."""

from unittest.mock import patch
from urllib.parse import quote
from warnings import catch_warnings, simplefilter

from eventsourcing.application import AggregateNotFoundError, Application
from eventsourcing.cipher import AESCipher
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent
from eventsourcing.domain import Aggregate, event
from eventsourcing.persistence import (
    InfrastructureFactoryError,
    IntegrityError,
    Tracking,
)
from eventsourcing.utils import get_topic
from leat_eventsourcing import (
    ErasedDCBEvent,
    ErasedEvent,
    ErasedEventError,
    LostEventError,
)
from leat_eventsourcing.snapshot_guard import SnapshotGuard
from support import EVENTS, LeatCase, call, events

ENCODED = {"CIPHER_KEY": AESCipher.create_key(16), "COMPRESSOR_TOPIC": "zlib", "IS_SNAPSHOTTING_ENABLED": "yes"}


class Diary(Aggregate):
    def __init__(self):
        self.notes = []

    @event("Noted")
    def note(self, text):
        self.notes.append(text)


class BothModules:
    def setUp(self):
        super().setUp()
        self.strict = self.enterContext(Application(ENCODED))
        self.skipping = self.enterContext(Application(ENCODED | {"LEAT_ERASED": "skip"}))
        diary = Diary()
        for text in "abc":
            diary.note(text)
        self.strict.save(diary)
        self.diary = diary.id
        # A feed has its copies from here on.
        self.assertEqual(len(self.strict.recorder.select_notifications(None, 10)), 4)

    def erase(self, *positions, basin=None):
        self.post(self.stream.format(self.diary), "erase", {"positions": positions}, basin)

    def path(self):
        return f"streams/{quote(self.stream.format(self.diary), safe='')}"

    def kept_snapshots(self):
        """The number of snapshots whose bytes Leat still has."""
        stored = call("GET", f"{self.path()}/events?basin={self.basin}-snapshots")["events"]
        return sum(not snapshot.get("erased") for snapshot in stored)

    def with_token(self, *operations):
        scope = {"basins": {"prefix": self.basin}, "streams": {"prefix": ""}, "ops": operations}
        token = call("POST", "access-tokens", {"id": self.basin, "scope": scope})["access_token"]
        settings = {"LEAT_ERASED": "skip", "LEAT_TOKEN": token, "CREATE_TABLE": "no"}
        return self.enterContext(Application(ENCODED | settings))

    def test_an_erased_event_is_an_error_that_names_the_way_out(self):
        self.erase(0)
        recorder = self.strict.recorder
        subscription = recorder.subscribe()
        reads = [lambda: self.strict.repository.get(self.diary), lambda: recorder.select_notifications(None, 10)]
        for read in [*reads, subscription.__next__, subscription.__next__]:
            self.assertRaisesRegex(ErasedEventError, f"was erased.*LEAT_ERASED={self.advice}", read)

    def test_an_aggregate_and_its_followers_go_on_without_skipped_events(self):
        self.erase(1, 3)
        notifications = self.skipping.recorder.select_notifications(None, 2)
        self.assertEqual([n.originator_version for n in notifications], [1, 3])
        self.assertEqual(self.skipping.recorder.max_notification_id(), notifications[1].id)
        self.assertEqual(next(self.skipping.recorder.subscribe(gt=notifications[0].id)), notifications[1])
        diary = self.skipping.repository.get(self.diary)
        self.assertEqual((diary.notes, diary.version), (["b"], 4))
        self.assertRaises(IntegrityError, self.skipping.recorder.insert_events, events(4, of=self.diary))
        diary.note("d")
        self.skipping.save(diary)
        self.assertEqual(self.skipping.repository.get(self.diary, version=5).notes, ["b", "d"])

    def test_an_aggregate_whose_creation_is_skipped_is_not_found(self):
        for positions in [(0,), (1, 2, 3)]:
            self.erase(*positions)
            self.assertRaises(AggregateNotFoundError, self.skipping.repository.get, self.diary)

    def test_an_erased_snapshot_is_left_out_and_can_be_taken_again(self):
        for version in [2, 4]:
            self.strict.take_snapshot(self.diary, version)
        self.erase(1, basin=f"{self.basin}-snapshots")
        self.assertEqual(self.strict.repository.get(self.diary).notes, ["a", "b", "c"])
        self.strict.take_snapshot(self.diary)
        self.assertEqual([snapshot.originator_version for snapshot in self.strict.snapshots.get(self.diary)], [2, 4])

    def test_the_snapshots_of_an_aggregate_are_erased_with_one_of_its_events(self):
        for version in [3, 4]:
            self.strict.take_snapshot(self.diary, version)
        self.erase(1)
        self.assertRaises(ErasedEventError, self.strict.repository.get, self.diary, version=3)
        self.assertEqual(self.kept_snapshots(), 0)
        self.assertEqual(self.skipping.repository.get(self.diary).notes, ["b", "c"])

    def test_a_snapshot_of_a_state_from_before_an_erasure_is_dropped(self):
        self.strict.take_snapshot(self.diary, 2)
        diary = self.strict.repository.get(self.diary)
        self.erase(3)
        self.strict.snapshots.put([Diary.Snapshot.take(diary)])
        self.assertEqual(self.kept_snapshots(), 1)
        self.assertEqual(self.skipping.repository.get(self.diary).notes, ["a", "b"])

    def test_a_snapshot_of_an_earlier_release_is_used_until_an_erasure(self):
        with patch.object(SnapshotGuard, "admit", return_value=""):
            self.strict.take_snapshot(self.diary)
        self.assertEqual(len(list(self.strict.snapshots.get(self.diary))), 1)
        self.erase(1)
        self.assertEqual(self.skipping.repository.get(self.diary).notes, ["b", "c"])
        self.assertEqual(self.kept_snapshots(), 0)

    def test_a_snapshot_outlives_the_erasure_of_another_aggregate_and_spares_reading_its_events(self):
        other = Diary()
        self.strict.save(other)
        self.strict.take_snapshot(self.diary)
        self.post(self.stream.format(other.id), "erase", {"query": self.query_of(other.id), "confirm_all": True})
        read, pages = SnapshotGuard._read, []
        with patch.object(SnapshotGuard, "_read", lambda *given: pages.append(read(*given)) or pages[-1]):
            self.assertEqual(len(list(self.strict.snapshots.get(self.diary))), 1)
        self.assertEqual([event for page in pages for event in page["events"]], [])

    def test_the_snapshots_of_a_deleted_stream_are_erased(self):
        self.strict.take_snapshot(self.diary)
        call("DELETE", f"{self.path()}?basin={self.basin}&erase=true")
        self.assertNotIn(self.diary, self.enterContext(Application(ENCODED)).repository)
        self.assertEqual(self.kept_snapshots(), 0)

    def test_a_token_that_may_not_erase_gets_no_erased_data_but_a_warning(self):
        limited = self.with_token("read", "append")
        with catch_warnings(record=True) as costs:
            simplefilter("always")
            limited.take_snapshot(self.diary)
        self.assertEqual(any("reconfigure" in str(cost.message) for cost in costs), self.module != EVENTS)
        self.assertEqual(len(list(limited.snapshots.get(self.diary))), 1)
        self.erase(1)
        with self.assertLogs("leat_eventsourcing") as logs:
            self.assertEqual(limited.repository.get(self.diary).notes, ["b", "c"])
        self.assertRegex(logs.output[0], "may still have erased data.*LEAT_TOKEN")
        self.assertEqual(self.kept_snapshots(), 1)

    def test_a_lost_event_is_not_skipped_with_the_erased_ones(self):
        self.post(self.stream.format(self.diary), "records", {"records": [{"headers": [["leat-lost", "true"]]}]})
        self.assertRaisesRegex(LostEventError, "is lost", self.skipping.repository.get, self.diary)


class StreamForEachAggregate(BothModules, LeatCase):
    stream, advice = "Application/{}", "skip"

    def query_of(self, _aggregate_id):
        return []

    def test_a_basin_does_not_use_the_snapshots_of_another(self):
        self.strict.take_snapshot(self.diary)
        shared = {"LEAT_BASIN": f"{self.basin}-other", "LEAT_SNAPSHOT_BASIN": f"{self.basin}-snapshots"}
        self.assertNotIn(self.diary, self.enterContext(Application(ENCODED | shared)).repository)

    def delete_events(self):
        call("DELETE", f"{self.path()}?basin={self.basin}&erase=true")

    def write_again(self, texts):
        """Gives the id of the diary a stream with another history."""
        self.delete_events()
        diary = Diary._create(Diary.Created, id=self.diary)
        for text in texts:
            diary.note(text)
        self.strict.save(diary)
        return diary

    def test_a_token_that_may_not_erase_uses_only_the_snapshots_of_the_present_history(self):
        for version in [2, 4]:
            self.strict.take_snapshot(self.diary, version)
        limited = self.with_token("read", "append", "reconfigure-stream")
        self.write_again("xy")
        with self.assertLogs("leat_eventsourcing") as logs:
            limited.take_snapshot(self.diary)
        self.assertRegex(logs.output[0], "deleted, restored or recovered.*LEAT_TOKEN")
        with self.assertNoLogs("leat_eventsourcing"):
            self.assertEqual([snapshot.originator_version for snapshot in limited.snapshots.get(self.diary)], [3])
            for version, notes in [(None, ["x", "y"]), (2, ["x"]), (4, ["x", "y"])]:
                self.assertEqual(limited.repository.get(self.diary, version=version).notes, notes)

    def test_a_new_snapshot_erases_those_of_another_history(self):
        self.strict.take_snapshot(self.diary)
        self.strict.snapshots.put([Diary.Snapshot.take(self.write_again("x"))])
        self.assertEqual([snapshot.originator_version for snapshot in self.strict.snapshots.get(self.diary)], [2])
        self.assertEqual(self.kept_snapshots(), 1)

    def test_a_snapshot_of_a_state_from_before_a_deletion_is_dropped(self):
        self.strict.take_snapshot(self.diary, 2)
        diary = self.strict.repository.get(self.diary)
        self.delete_events()
        self.strict.snapshots.put([Diary.Snapshot.take(diary)])
        self.assertNotIn(self.diary, self.strict.repository)

    def test_erased_events_cannot_be_delivered(self):
        self.assertRaisesRegex(
            InfrastructureFactoryError, "needs leat_eventsourcing.events", self.new_factory, LEAT_ERASED="deliver"
        )


class OneStream(BothModules, LeatCase):
    module, stream, advice = EVENTS, "Application", "deliver"

    def query_of(self, aggregate_id):
        return [{"tags": [f"aggregate:{aggregate_id}"]}]

    def test_an_aggregate_gets_a_delivered_event_if_it_has_a_method_for_that(self):
        self.erase(2)
        delivering = self.enterContext(Application(ENCODED | {"LEAT_ERASED": "deliver"}))
        self.assertRaisesRegex(
            ErasedEventError, "Give Diary a method apply_erased", delivering.repository.get, self.diary
        )
        with patch.object(Diary, "apply_erased", lambda diary, erased: diary.notes.append(erased.topic), create=True):
            diary = delivering.repository.get(self.diary)
        self.assertEqual((diary.notes, diary.version), (["a", get_topic(Diary.Noted), "c"], 4))

    def test_a_follower_gets_a_delivered_event_unless_its_topics_would_drop_it(self):
        self.erase(3)
        delivering = self.enterContext(Application(ENCODED | {"LEAT_ERASED": "deliver"}))
        recorder, noted = delivering.recorder, get_topic(Diary.Noted)
        last = recorder.select_notifications(None, 10)[-1]
        tags = [f"aggregate:{self.diary}", f"version:{self.diary}:4", "notification"]
        self.assertEqual(delivering.mapper.to_domain_event(last), ErasedEvent(self.diary, 4, noted, tags))
        self.assertEqual(recorder.max_notification_id(), last.id)
        self.assertEqual(next(recorder.subscribe(gt=3, topics=[noted, get_topic(ErasedEvent)])).id, last.id)
        subscription = recorder.subscribe(gt=3, topics=[noted])
        for read in [
            subscription.__next__,
            subscription.__next__,
            lambda: recorder.select_notifications(None, 10, topics=[noted]),
        ]:
            self.assertRaisesRegex(ErasedEventError, "to the topics", read)

    def test_a_dcb_read_delivers_the_type_and_tags_of_an_erased_event(self):
        recorder = self.new_factory(LEAT_ERASED="deliver").dcb_recorder()
        recorder.append([DCBEvent("enrolled", b"1", ["course:1", f"person:{n}"]) for n in (6, 7)])
        self.post("Test", "erase", {"query": [{"tags": ["person:7"]}]})
        expected = [
            DCBEvent("enrolled", b"1", ["course:1", "person:6"]),
            ErasedDCBEvent("enrolled", b"", ["course:1", "person:7"]),
        ]
        self.assertEqual([found.event for found in recorder.read()], expected)
        self.assertEqual(next(recorder.subscribe(after=1)).event, expected[1])

    def test_a_tracked_position_outlasts_the_erasure_of_its_event(self):
        recorder = self.new_factory().process_recorder()
        recorder.insert_events(events(1), tracking=Tracking("up", 7))
        self.post("Test", "erase", {"query": [{"tags": ["aggregate:a"]}]})
        self.assertRaises(ErasedEventError, recorder.select_events, "a")
        self.assertEqual(recorder.max_tracking_id("up"), 7)

    def test_a_dcb_read_skips_an_erased_event_which_still_fails_a_condition(self):
        strict, skipping = self.new_factory().dcb_recorder(), self.new_factory(LEAT_ERASED="skip").dcb_recorder()
        strict.append([DCBEvent("type", b"1", [f"person:{n}"]) for n in (6, 7)])
        self.post("Test", "erase", {"query": [{"tags": ["person:7"]}]})
        self.assertRaises(ErasedEventError, list, strict.read())
        read = skipping.read()
        self.assertEqual(([found.position for found in read], read.head), ([1], 2))
        self.assertRaises(IntegrityError, skipping.append, [DCBEvent("type", b"")], DCBAppendCondition(after=1))
