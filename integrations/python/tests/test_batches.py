"""Appends that skip the events whose ids are stored."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from unittest.mock import patch

from support import ClientCase, everywhere, needs_leat

from leat_events import AppendedBatch, Event, LeatError, UnknownOutcomeError
from leat_events.http.api import Api


def reading(number: int, **changes: Any) -> Event:
    return replace(Event("read", ["meter:1"], number, id=f"reading-{number}"), **changes)


def readings(*numbers: int) -> list[Event]:
    return [reading(number) for number in numbers]


@everywhere
class Batches(ClientCase):
    def stored(self) -> list[int]:
        return [event.data for event in self.new_stream(erased="skip").read().events]

    def test_overlapping_batches_store_each_event_once(self) -> None:
        self.stream.append(readings(0, 1, 2))
        mixed = self.stream.append_skipping_stored(readings(7, 2, 8, 7, 1))
        self.assertEqual(mixed, AppendedBatch(1, 4, positions=[3, 2, 4, 3, 1], skipped=[1, 3, 4]))
        known = self.stream.append_skipping_stored(readings(8, 0))
        self.assertEqual(known, AppendedBatch(0, 4, positions=[4, 0], skipped=[0, 1]))
        self.assertEqual((mixed.is_repeat, known.is_repeat), (False, True))
        self.assertEqual(self.stored(), [0, 1, 2, 7, 8])

    def test_racing_batches_store_each_event_once(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self.stream.append_skipping_stored, [readings(n, n + 1, n + 2) for n in range(8)]))
        self.assertEqual(sorted(self.stored()), list(range(10)))

    def test_an_id_with_other_content_is_named_and_nothing_is_stored(self) -> None:
        self.stream.append(readings(0, 1))
        append = self.stream.append_skipping_stored
        stored = self.assert_fails("id_in_use", append, [reading(2), reading(1, data=9)])
        self.assertEqual((stored.index, stored.position), (1, 1))
        twice = self.assert_fails("id_in_use", append, [reading(2), reading(0), reading(0, tags=[])])
        self.assertEqual((twice.index, twice.position), (2, None))
        self.assertIn("event 0 has none", str(self.assert_fails("invalid", append, [reading(2, id=None)])))
        self.assertRaises(ValueError, append, [])
        self.assertEqual(self.stored(), [0, 1])

    def test_the_oldest_event_with_an_id_counts_and_metadata_does_not(self) -> None:
        self.stream.append([reading(0), reading(0, data=9)])
        self.assertEqual(self.stream.append_skipping_stored([reading(0, metadata={"trace": "t"})]).positions, [0])

    def test_an_erased_event_does_not_come_back(self) -> None:
        self.stream.append(readings(0))
        self.stream.erase([{"tags": ["meter:1"]}])
        self.assertEqual(self.stream.append_skipping_stored(readings(1, 0)).skipped, [1])
        self.assertEqual(self.stored(), [1])

    def test_each_skipped_timer_that_has_fired_with_another_due_time_causes_a_warning(self) -> None:
        with self.assertLogs("leat_events", "WARNING") as logs:
            for year in (2000, 2000, 2101, 2102):
                timer = reading(0, due_at=datetime(year, 1, 1, tzinfo=UTC))
                self.stream.append_skipping_stored([reading(year), timer])
        self.assertEqual(len(logs.output), 2)
        self.assertIn("event 1 was skipped, but has another `due_at`", logs.output[0])

    def test_another_due_time_for_a_waiting_timer_refuses_the_whole_batch(self) -> None:
        first, moved = (reading(0, due_at=datetime(year, 1, 1, tzinfo=UTC)) for year in (2100, 2101))
        error = self.assert_fails("id_in_use", self.stream.append_skipping_stored, [first, moved])
        self.assertEqual((error.index, error.position), (1, None))
        self.stream.append_skipping_stored([first])
        error = self.assert_fails("id_in_use", self.stream.append_skipping_stored, [reading(1), moved])
        self.assertEqual((error.index, error.position, len(self.stream.read().events)), (1, 0, 1))

    @needs_leat
    def test_a_retry_skips_what_the_lost_attempt_has_stored(self) -> None:
        lossy = self.new_stream(self.proxy(lambda forward: forward()))
        self.assertEqual(lossy.append_skipping_stored(readings(0, 1)).skipped, [0, 1])
        self.assertEqual(self.stored(), [0, 1])

    @needs_leat
    def test_the_response_to_an_ordinary_append_does_not_count(self) -> None:
        confused = self.new_stream(self.proxy(b'{"first":7,"last":7}'))
        self.assertEqual(confused.append_skipping_stored(readings(0)).positions, [0])

    def test_an_unknown_outcome_can_be_repeated_by_another_process(self) -> None:
        self.stream.append(readings(0))
        failing = patch.object(Api, "exchange", side_effect=LeatError("not implemented", 501))
        with failing, self.assertRaises(UnknownOutcomeError) as raised:
            self.stream.append_skipping_stored(readings(1, 0))
        repeated = self.stream.repeat(pickle.loads(pickle.dumps(raised.exception)))
        self.assertEqual(repeated, AppendedBatch(0, 1, positions=[1, 0], skipped=[1]))
