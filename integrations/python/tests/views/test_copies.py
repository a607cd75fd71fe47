"""Copies in several parts: their slots, processes that save at once or die, and erasures."""

import json
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from threading import Event as Flag
from unittest.mock import patch

from places import QUERY, SCHEMA, ViewCase, in_places, join, joined, saved_copy, saved_state
from support import TIMEOUT_SECONDS, TOKEN, WAIT_SECONDS, methods, recorded_requests

from leat_events import Event, EventStream, LeatError
from leat_events.sqlite import CopyStatus

GATEWAY_BYTES = 380 << 10
THREE_PARTS = f"{SCHEMA}; CREATE TABLE filler AS SELECT randomblob({500 << 10})"
NAMES = [f"secret{number:02}x" for number in range(10)]
# A copy of three parts is due again after this many events.
MANY = 200


def on_save(function):
    """The function gets the slot and the part of each state that is about to be saved, as in `0/2`."""
    return recorded_requests(lambda request: request.method == "PUT" and function(request.body["name"][-3:]))


def dying_after(saves):
    """To the stream, this looks like the death of the process."""
    numbers = count()

    def refuse(_):
        if next(numbers) >= saves:
            raise LeatError("dead", 403)

    return on_save(refuse)


def before_save(works):
    """Runs each work before the first request that saves its state."""
    return on_save(lambda name: works.pop(name, lambda: None)())


@in_places("temporary")
class LargeCopies(ViewCase):
    def setUp(self):
        super().setUp()
        self.applied = []
        self.define(THREE_PARTS)
        self.writer = EventStream(self.store, self.basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
        self.addCleanup(self.writer.close)
        self.stream.append(joined(*NAMES))

    def define(self, schema, **options):
        def apply(db, event):
            self.applied.append(event.position)
            join(db, event)

        self.people = self.view(schema=schema, apply=apply, hash_code=False, **options)

    def read(self, stream=None):
        """The number of names, and of the events that were applied for them."""
        before = len(self.applied)
        return len(self.names(self.people, stream)), len(self.applied) - before

    def read_anew(self):
        """Reads in a new process that saves nothing."""
        with dying_after(0):
            return self.read(self.new_stream())

    def add(self, number=MANY):
        self.writer.append(joined(*["ann"] * number))

    def erase_other(self):
        self.writer.erase(positions=[self.writer.append([Event("other")]).first])

    @contextmanager
    def assert_no_save(self):
        with recorded_requests() as requests:
            yield
        self.assertNotIn("PUT", methods(requests))

    def changing_state(self, is_meant, change):
        def change_page(page):
            if "state" in page and is_meant(page["state"]["data"]):
                change(page)
            return page

        return self.change_pages(change_page)

    def test_a_large_copy_passes_every_gateway_and_leaves_the_state_of_release_0_1_6_alone(self):
        with recorded_requests() as requests:
            self.read()
        bodies = [request.body for request in requests if request.method == "PUT"]
        self.assertEqual(sorted(body["name"].partition("/")[2] for body in bodies), ["0/0", "0/0", "0/1", "0/2"])
        self.assertLess(max(len(json.dumps(body)) for body in bodies), GATEWAY_BYTES)
        self.assertEqual(self.stream.view_status(self.people).copy, CopyStatus(position=9))
        self.add(1)
        self.assertEqual(self.read_anew(), (11, 1))

    def test_an_erasure_ends_every_part(self):
        with recorded_requests() as requests:
            self.read()
        names = {request.body["name"] for request in requests if request.method == "PUT"}
        self.assertNotIn(None, [saved_state(self.stream, QUERY, name) for name in names])
        self.stream.erase(positions=[9])
        self.assertEqual([saved_state(self.stream, QUERY, name) for name in names], [None] * 3)

    def test_a_part_that_differs_or_is_missing_twice_means_no_copy(self):
        def is_full_part(data):
            return len(data) > 100_000

        def missing(times):
            numbers = count()
            return self.changing_state(is_full_part, lambda page: next(numbers) < times and page.pop("state"))

        self.read()
        with missing(1):
            self.assertEqual(self.read_anew(), (10, 0))
        with missing(2):
            self.assertEqual(self.read_anew(), (10, 10))
        changed = self.changing_state(is_full_part, lambda page: page["state"].update(data="AAAA"))
        with changed, self.assertLogs("leat_events", "WARNING") as log:
            self.assertEqual(self.read_anew(), (10, 10))
        self.assertRegex(*log.output, "part 1 belongs to another copy")

    def test_a_root_of_another_form_counts_as_an_empty_slot(self):
        self.read()
        for data in [None, "?", {"first": 7, "hashes": []}, {"saver": "a", "at": 10**400}]:
            with self.changing_state(bool, lambda page, data=data: page["state"].update(data=data)):
                self.assertEqual(self.read_anew(), (10, 10))

    def test_a_process_that_dies_leaves_the_former_copy_and_its_slot_is_free_after_a_minute(self):
        self.read()
        self.add()
        with dying_after(2):
            self.read(self.new_stream())
        self.assertEqual(self.read_anew(), (10 + MANY, MANY))
        with self.assert_no_save():
            self.read()
        with self.later(61):
            self.read()
        self.assertEqual(self.read_anew(), (10 + MANY, 0))

    def test_a_process_that_dies_at_the_first_copy_does_not_keep_another_from_saving(self):
        with dying_after(2):
            self.read(self.new_stream())
        self.read()
        self.assertEqual(self.read_anew(), (10, 0))

    def test_two_processes_that_write_into_one_slot_leave_a_usable_copy(self):
        has_chosen, is_writing = Flag(), Flag()

        def mark_late():
            has_chosen.set()
            is_writing.wait(WAIT_SECONDS)

        def write_late():
            is_writing.set()
            winner.result()

        with before_save({"0/0": mark_late, "0/1": write_late}), ThreadPoolExecutor() as threads:
            winner = threads.submit(self.read, self.new_stream())
            has_chosen.wait(WAIT_SECONDS)
            self.read()
        self.assertEqual(self.read_anew(), (10, 0))

    def test_if_the_newer_copy_is_broken_loaders_take_the_older_one_and_savers_spare_it(self):
        self.read()
        self.add()
        with patch("leat_events.views.copy_upload.hash_of", lambda _: "wrong"):
            self.read()
        self.assertEqual(self.read_anew(), (10 + MANY, MANY))
        self.add()
        with dying_after(1):
            self.read()
        self.assertEqual(self.read_anew(), (10 + 2 * MANY, 2 * MANY))

    def test_a_process_does_not_save_what_another_has_saved(self):
        other = self.new_stream()
        for change in [lambda: None, self.add, lambda: self.writer.erase(positions=[0])]:
            change()
            self.read()
            with self.assert_no_save():
                self.read(other)

    def test_rebuild_ends_the_copies_of_both_slots(self):
        self.read()
        self.tamper(self.people, "DELETE FROM people")
        self.add()
        self.read()
        self.assertEqual(self.read_anew(), (MANY, 0))
        self.stream.rebuild(self.people)
        self.assertEqual(self.read_anew(), (10 + MANY, 0))

    def test_a_small_copy_does_not_hide_the_large_one_that_follows_it(self):
        self.define(f"{SCHEMA}; CREATE TABLE filler (noise)")
        self.read()
        self.tamper(self.people, f"INSERT INTO filler VALUES (randomblob({500 << 10}))")
        self.add()
        self.read()
        self.assertEqual(self.read_anew(), (10 + MANY, 0))

    def test_a_large_copy_is_due_sooner_if_its_newer_events_are_scattered(self):
        self.enterContext(patch("leat_events.views.copies.POSITIONS_PER_PART", 20))
        self.read()
        self.add(30)
        with self.assert_no_save():
            self.read()
        self.stream.append([Event("other")] * 30)
        self.read()
        self.assertEqual(self.read_anew(), (40, 0))

    def test_the_erasure_of_other_events_neither_ends_an_upload_nor_causes_one(self):
        with before_save({"0/2": self.erase_other}):
            self.read()
        self.assertEqual(self.read_anew(), (10, 0))
        self.erase_other()
        with self.assert_no_save():
            self.read()

    def test_an_upload_ends_when_one_of_its_events_is_erased(self):
        for erased, state in enumerate(["0/0", "0/2"], 1):
            with before_save({state: lambda at=erased: self.writer.erase(positions=[at])}):
                self.read()
            self.assertEqual(self.read_anew(), (10 - erased, 10 - erased))
        self.read()
        self.assertEqual(self.read_anew(), (8, 0))

    def test_erase_keeps_the_copies_of_its_views_also_in_a_new_process_and_for_a_large_file(self):
        self.enterContext(patch("leat_events.views.sqlite_driver.SCRUB_AT_ONCE_BYTES_MAX", 0))
        self.read()
        self.assertEqual(self.new_stream().erase(positions=[7], views=[self.people]).events, 1)
        self.assertEqual((len(self.applied), self.read_anew()), (10, (9, 0)))
        self.assertFalse(b"secret07x" in saved_copy(self.stream, self.people))

    def test_erase_saves_again_if_another_erasure_overtakes_it(self):
        self.read()
        with before_save({"0/1": lambda: self.writer.erase(positions=[1])}):
            self.new_stream().erase(positions=[0], views=[self.people])
        self.assertEqual(self.read_anew(), (8, 0))

    def test_erase_checks_its_views_first_and_a_view_that_fails_does_not_prevent_the_erasure(self):
        self.stream.append(joined("poison"))
        with recorded_requests() as requests:
            for views in [self.people, ["people"]]:
                self.assertRaises(TypeError, self.stream.erase, positions=[0], views=views)
            self.stream.erase(positions=[0], views=[self.people], dry_run=True)
        self.assertEqual(methods(requests), ["POST"])
        with self.assertLogs("leat_events") as log:
            self.assertEqual(self.stream.erase(positions=[0], views=[self.people]).events, 1)
        self.assertRegex(*log.output, "events are erased, but the view 'people'.*poison")

    def test_erase_does_not_wait_for_a_build_and_loads_the_copy_if_its_tables_are_far_behind(self):
        self.enterContext(patch("leat_events.views.copies.POSITIONS_PER_PART", 20))
        self.stream.erase(positions=[9], views=[self.people])
        self.assertEqual(self.applied, [*range(9)])
        self.add()
        self.read(self.new_stream())
        self.stream.erase(positions=[8], views=[self.people])
        self.assertEqual(len(self.applied), 9 + MANY)

    def test_erase_replaces_an_outdated_copy_if_the_other_slot_is_busy(self):
        self.read()
        self.add()
        self.read()
        self.writer.erase(positions=[10])
        with dying_after(1):
            self.read(self.new_stream())
        self.stream.erase(positions=[10], views=[self.people])
        self.assertEqual(self.read_anew(), (9 + MANY, 0))

    def test_a_rebuild_that_cannot_empty_the_slots_fails_and_a_later_read_empties_them(self):
        def refuse(_):
            raise LeatError("unavailable", 503)

        self.read()
        former = saved_copy(self.stream, self.people)
        with on_save(refuse), patch("leat_events.http.api.Api.pauses", lambda *_: [0]):
            self.assertRaisesRegex(LeatError, "former copy", self.stream.rebuild, self.people)
        with self.later(61):
            self.read()
        self.assertFalse(saved_copy(self.stream, self.people) in [former, None])

    def test_small_progress_leaves_a_busy_slot_alone(self):
        with dying_after(1):
            self.read(self.new_stream())
        self.small_pages(6)
        self.enterContext(patch("leat_events.views.copies.SAVE_AFTER_SECONDS", -1))
        saved = []
        with patch("leat_events.views.copy_upload.PART_BYTES", 600 << 10), on_save(saved.append):
            self.read()
        self.assertEqual(saved, ["1/0"])

    def test_other_reads_go_on_while_one_call_saves(self):
        meanwhile = []

        def add_and_read():
            self.add(1)
            meanwhile.append(self.read())

        self.define(THREE_PARTS, timeout=3_600)
        with before_save({"0/1": add_and_read}):
            self.read()
        self.assertEqual(meanwhile, [(11, 1)])

    def test_a_slow_build_continues_from_a_later_copy_but_a_rebuild_does_not(self):
        others = [self.new_stream()]

        def overtake():
            if others:
                self.in_thread(lambda: self.read(others.pop()))

        self.small_pages(4)
        self.enterContext(patch("leat_events.views.copies.SAVE_AFTER_SECONDS", -1))
        self.enterContext(patch("leat_events.views.copies.WORK_PER_SAVE", 0))
        self.define(THREE_PARTS, on_progress=lambda _: self.blocking(overtake))
        # The faster process leaves its progress after eight events.
        self.assertEqual(self.read(), (10, 4 + 10 + 2))
        self.applied.clear()
        self.stream.rebuild(self.people)
        self.assertEqual(self.applied, [*range(10)])


class Memory(ViewCase):
    def test_a_large_copy_is_not_held_in_memory(self):
        self.stream = self.new_stream(extra_reads=1)
        view = self.view(schema=f"{SCHEMA}; CREATE TABLE noise AS SELECT randomblob(8000000)")
        self.stream.append(joined(*NAMES))
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.names(view)
        self.assertEqual(self.stream.view_status(view).copy, CopyStatus(position=9))
        with self.assertNoLogs("leat_events"):
            self.names(view, self.new_stream(extra_reads=1))
        self.assertLess(tracemalloc.get_traced_memory()[1], 8_000_000)
