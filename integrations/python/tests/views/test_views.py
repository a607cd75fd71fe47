"""The rules of views, in each place."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from queue import Queue
from threading import Barrier
from threading import Event as Flag
from typing import Any
from unittest.mock import patch

from places import DAY, SCHEMA, ViewCase, core_of, forget, in_places, join, joined, rows
from support import URL, WAIT_SECONDS, OnLoop, call, methods, needs_leat, recorded_requests

from leat_events import Event, LeatError, Model, event_type
from leat_events.memory.erasures import Erasures
from leat_events.views.definition import View
from leat_events.views.pages import Fetched


@dataclass
class Joined:
    name: str


def join_in_capitals(db, event):
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data.upper()}')")


def count(db, _):
    """Unlike `join`, it does not fail if it gets an event twice."""
    db.execute("UPDATE counts SET applied = applied + 1")


def once(condition, action):
    """For `recorded_requests`: runs the action before the first request that meets the condition."""
    left = [action]
    return lambda sent: left and condition(sent) and left.pop()()


@in_places("temporary", "folder", "postgres")
class Reads(ViewCase):
    def test_a_stream_without_events_gives_empty_tables(self):
        view = self.view()
        self.assertEqual(self.counts(view), (0, 0))
        self.stream.check_view(view)
        self.stream.append(joined("ann"))
        self.assertEqual(self.names(view), ["ann"])

    def test_a_read_sees_earlier_writes_and_takes_one_request(self):
        view = self.view()
        self.stream.append([*joined("ann"), Event("other")])
        self.assertEqual(self.names(view), ["ann"])
        self.new_stream().append(joined("bob"))
        with recorded_requests() as requests:
            self.assertEqual(self.names(view), ["ann", "bob"])
            self.assertEqual(self.counts(view), (2, 0))
        self.assertEqual(methods(requests), ["GET", "GET"])

    def test_a_maximum_age_spares_the_request_until_it_has_passed(self):
        view = self.view()
        self.assertEqual(self.names(view, max_age=DAY), [])
        self.stream.append(joined("ann"))
        with recorded_requests() as requests:
            self.assertEqual(self.names(view, max_age=DAY), [])
        self.assertEqual(requests, [])
        with self.later(DAY + 1):
            self.assertEqual(self.names(view, max_age=DAY), ["ann"])

    def test_a_read_does_not_share_a_catch_up_that_began_before_it(self):
        in_progress, may_go_on, is_waiting = Flag(), Flag(), Flag()
        view = self.view(on_progress=lambda _: in_progress.is_set() or hold())
        take_turn = type(self.opened(view))._take_turn

        def hold():
            in_progress.set()
            # With asyncio, the function must not block the loop.
            return self.blocking(lambda: may_go_on.wait(WAIT_SECONDS))

        def announce(opened, turn):
            is_waiting.set()
            return take_turn(opened, turn)

        self.stream.append(joined("ann"))
        with ThreadPoolExecutor() as threads:
            first = threads.submit(self.names, view)
            in_progress.wait(WAIT_SECONDS)
            self.stream.append(joined("bob"))
            with patch.object(type(self.opened(view)), "_take_turn", announce):
                second = threads.submit(self.names, view)
                is_waiting.wait(WAIT_SECONDS)
            may_go_on.set()
        self.assertEqual((first.result()[0], second.result()), ("ann", ["ann", "bob"]))

    def test_a_build_reports_its_progress_and_keeps_it_after_a_failure(self):
        self.small_pages()
        reports = []

        def report(progress):
            reports.append(progress)
            if len(reports) == 1:
                raise InterruptedError

        view = self.view(on_progress=report)
        self.stream.append(joined(*"abcde"))
        self.assertRaises(InterruptedError, self.names, view)
        self.assertEqual(self.counts(view), (5, 0))
        self.stream.check_view(view)
        self.assertEqual(reports, [(1, 4), (3, 4), (4, 4)])

    def test_slow_functions_keep_their_progress_within_a_page(self):
        outages = [OSError("the disk is full")]
        applied = []

        def apply(db, event):
            if event.data == "eve" and outages:
                raise outages.pop()
            applied.append(event.position)
            join(db, event)

        view = self.view(apply=apply)
        self.stream.append([*joined("ann"), Event("other"), *joined("bob", "eve")])
        self.enterContext(patch("leat_events.views.tables.TRANSACTION_SECONDS", -1))
        with patch.object(type(self.opened(view)._database), "is_outage", lambda *_: True):
            self.assertRaisesRegex(OSError, "full", self.names, view)
        self.assertEqual((self.names(view), applied), (["ann", "bob", "eve"], [0, 2, 3]))

    def test_a_page_that_has_more_does_not_end_a_read_although_it_brings_nothing(self):
        view = self.view()
        self.stream.append(joined("ann"))
        self.names(view)
        self.stream.append(joined("bob"))
        changes = [{"events": [], "head": 0, "has_more": True}]
        with self.change_pages(lambda page: page | changes.pop() if changes else page):
            self.assertEqual(self.names(view), ["ann", "bob"])

    def test_the_next_page_is_requested_while_one_is_applied(self):
        self.small_pages()
        requested = Flag()
        view = self.view(apply=lambda db, event: requested.wait(WAIT_SECONDS) and join(db, event))
        self.stream.append(joined(*"abc"))
        with recorded_requests(lambda sent: "after=1" in sent.target and requested.set()) as requests:
            self.assertEqual(self.names(view), [*"abc"])
        second_slot = 1 if self.place == "temporary" else 0
        self.assertEqual(len(requests), 2 + second_slot)

    def test_events_have_their_classes(self):
        kind = event_type("joined", Joined)
        insert = "INSERT INTO people VALUES ({}, '{}')"
        view = self.view(query=kind.query(), apply=lambda db, e: db.execute(insert.format(e.position, e.data.name)))
        self.stream.append([kind.event(Joined("ann"))])
        self.assertEqual(self.names(view), ["ann"])
        self.stream.append(joined(7))
        self.assertEqual(self.assert_fails("view_stopped", self.names, view).__cause__.code, "bad_event")

    def test_a_follower_takes_events_and_erasures_until_the_client_is_closed(self):
        reports = Queue()
        erased = Flag()
        view = self.view(erase=lambda db, event: forget(db, event) or erased.set(), on_progress=reports.put)
        with ThreadPoolExecutor() as threads, self.new_stream() as stream:
            following = threads.submit(stream.follow_view, view)
            for position, name in enumerate(["ann", "bob"]):
                self.stream.append(joined(name))
                self.assertEqual(reports.get(timeout=WAIT_SECONDS).position, position)
            self.stream.erase(positions=[0])
            self.assertTrue(erased.wait(WAIT_SECONDS))
            self.assertEqual(self.names(view, stream), ["bob"])
        self.assertIsNone(following.result())
        self.assert_fails("closed", self.names, view, stream)

    def test_a_follower_outlasts_a_passing_error_and_ends_at_a_stop(self):
        self.stream.append(joined("ann", "poison"))
        failures = [LeatError("busy", 503)] * 3

        def fail_at_first(page):
            if failures:
                raise failures.pop()
            return page

        self.enterContext(patch("leat_events.views.registry.OUTAGE_PAUSE_SECONDS", 0))
        with self.change_pages(fail_at_first), self.assertLogs("leat_events", logging.WARNING) as log:
            self.assert_fails("view_stopped", self.stream.follow_view, self.view())
        self.assertEqual(len(log.output), 1)

    def test_rebuild_applies_all_events_again(self):
        applied = []
        view = self.view(apply=lambda db, event: applied.append(event.position) or join(db, event))
        self.stream.append(joined(*"abcdefghijkl"))
        self.names(view)
        self.stream.rebuild(view)
        self.assertEqual(applied, [*range(12)] * 2)
        self.assertEqual(self.counts(view), (12, 0))

    def test_another_history_or_an_unknown_mark_causes_a_new_build(self):
        if self.store == URL:
            self.skipTest("the random test restores a real stream")
        view = self.view()
        self.stream.append(joined("ann"))
        self.names(view)
        del self.store._basins[self.basin]
        self.stream.set_up()
        replaced = self.store._stream(self.basin, "shop")
        self.assertEqual(self.names(view), [])
        self.stream.append(joined("bob", "eve"))
        self.assertEqual(self.names(view), ["bob", "eve"])
        self.stream.erase(positions=[0])
        replaced._erasures = Erasures()
        self.assertEqual(self.names(view), ["eve"])
        self.assertEqual(self.counts(view), (1, 1))

    def test_a_page_without_a_mark_is_an_error_that_starts_no_build(self):
        view = self.view()
        self.stream.append(joined("ann"))
        with self.change_pages(lambda page: {name: page[name] for name in page.keys() - {"mark"}}):
            self.assert_fails("no_index", self.names, view)
        self.names(view)
        with self.change_pages(lambda page: {name: page[name] for name in page.keys() - {"mark"}}):
            self.assert_fails("no_index", self.names, view)
        self.assertIn("ann", self.stored_names(view))

    @needs_leat
    def test_the_deletion_of_its_stream_or_basin_empties_a_view(self):
        view = self.view()
        for path in [f"streams/shop?basin={self.basin}", f"basins/{self.basin}"]:
            self.stream.set_up()
            self.stream.append(joined("ann"))
            self.assertEqual(self.names(view), ["ann"])
            call("DELETE", path)
            self.assertRaisesRegex(LeatError, "does not exist|being deleted", self.names, view)
            self.assertEqual(self.stored_names(view), "")

    def test_tables_that_have_lost_their_checkpoint_are_built_again(self):
        view = self.view()
        self.stream.append(joined("ann"))
        for statement in ["DELETE FROM leat_view", "DROP TABLE leat_view"]:
            self.names(view)
            self.tamper(view, statement)
            self.assertEqual(self.counts(view), (1, 0))

    @needs_leat
    def test_a_stream_without_an_index_is_refused(self):
        self.post("shop", "records", {"records": [{"headers": [["type", "joined"]], "body": '"ann"'}]})
        view = self.view()
        self.assert_fails("no_index", self.names, view)
        call("PUT", f"streams/shop/index?basin={self.basin}")
        self.assertEqual(self.names(view), ["ann"])

    def test_a_stream_that_has_lost_its_start_empties_a_view_unless_it_does_without_it(self):
        strict, lenient = self.view(), self.view("lenient", from_="oldest")
        self.stream.append(joined("ann", "bob"))
        self.assertEqual(self.names(strict), self.names(lenient))
        self.stream.append(joined(*"abcdefghijkl"))
        with self.change_pages(lambda page: page | {"oldest": 1}), recorded_requests() as requests:
            self.assert_fails("events_gone", self.names, strict)
            self.assertEqual(self.stored_names(strict), "")
            with self.assertLogs("leat_events") if self.place == "temporary" else self.assertNoLogs("leat_events"):
                self.assertEqual(self.names(lenient)[:3], ["ann", "bob", "a"])
        self.assertNotIn("PUT", methods(requests))

    def test_a_lost_event_stops_a_view_unless_the_client_skips_it(self):
        def lose_second(page):
            lost = {"position": 1, "timestamp": 0, "type": None, "tags": [], "lost": True}
            return page | {"events": [lost if found["position"] == 1 else found for found in page["events"]]}

        view = self.view()
        self.stream.append(joined("ann", "bob", "eve"))
        with self.change_pages(lose_second):
            self.assertEqual(self.assert_fails("event_lost", self.names, view).position, 1)
            self.assertEqual(self.names(view, self.new_stream(lost="skip")), ["ann", "eve"])
            self.assert_fails("event_lost", self.names, view)


@in_places("temporary", "folder", "postgres")
class Erasing(ViewCase):
    def test_erase_runs_once_for_each_event_also_in_ranges_that_are_too_wide(self):
        self.small_pages(4)
        view = self.view()
        self.stream.append(joined(*"abcdefgh"))
        self.stream.erase(positions=[3])
        self.assertEqual(self.counts(view), (7, 1))
        with self.change_pages(lambda page: page | ({"erased": [[0, 99]]} if page.get("erased") else {})):
            for erased, position in enumerate([7, 0], 2):
                self.stream.erase(positions=[position])
                self.assertEqual(self.counts(view), (7, erased))
        self.assertEqual(self.names(view), [*"bcefg"])

    def test_many_erasures_between_two_reads_all_arrive(self):
        view = self.view()
        self.stream.append(joined(*range(40)))
        self.names(view)
        for position in range(0, 40, 3):
            self.stream.erase(positions=[position])
        self.stream.drop_states()
        with recorded_requests() as requests:
            self.assertEqual(self.names(view), [str(number) for number in range(40) if number % 3])
        roots_of_copies = 2 if self.place == "temporary" else 0
        self.assertEqual(methods(requests).count("GET"), 2 + roots_of_copies)
        self.assertEqual(self.counts(view), (40, 14))

    def test_an_erasure_between_a_page_and_the_read_of_its_ranges_is_not_missed(self):
        view = self.view()
        self.stream.append(joined(*"abcde"))
        self.names(view)
        self.stream.erase(positions=[0])
        other = self.new_stream()
        with recorded_requests(once(lambda sent: "before=" in sent.target, lambda: other.erase(positions=[4]))):
            self.names(view)
        self.assertEqual(self.names(view), [*"bcd"])

    def test_without_erase_or_at_its_wish_the_view_is_built_again(self):
        self.stream.append([*joined("ann", "bob"), Event("other")])
        views = [self.view(erase=None), self.view("sums", erase=lambda *_: "rebuild")]
        self.assertEqual([self.counts(view) for view in views], [(2, 0)] * 2)
        self.stream.erase(positions=[0])
        self.assertEqual([self.counts(view) for view in views], [(1, 0)] * 2)
        # An event that the view does not have causes no build.
        self.stream.erase(positions=[2])
        with recorded_requests() as requests:
            self.assertEqual(self.names(views[0]), ["bob"])
        self.assertTrue(all("since=" in sent.target for sent in requests if sent.method == "GET"))

    def test_a_build_that_begins_again_three_times_asks_for_erase(self):
        self.small_pages(8)
        self.stream.append(joined(*"abcdefghi"))
        view = self.view(erase=None)
        other = self.new_stream()
        victims = iter(range(8))

        def erase_before_second_page(sent):
            if "after=7" in sent.target and "backwards" not in sent.target:
                other.erase(positions=[next(victims)])

        with recorded_requests(erase_before_second_page):
            self.assert_fails("erase_needed", self.names, view)
        self.assertEqual(self.stored_names(view), "")
        self.assertEqual(self.names(view), [*"efghi"])

    def test_a_view_stops_before_an_event_that_fails_and_still_takes_erasures(self):
        view = self.view()
        self.stream.append(joined("ann", "bob", "poison", "eve"))
        error = self.assert_fails("view_stopped", self.names, view)
        self.assertEqual((error.position, type(error.__cause__)), (2, KeyError))
        self.assertIn("because apply has failed with KeyError", str(error))
        self.assertRegex(self.stored_names(view), "ann.*bob[^e]*$")
        self.stream.erase(positions=[0])
        self.assert_fails("view_stopped", self.names, view)
        self.assertNotIn("ann", self.stored_names(view))
        self.stream.erase(positions=[2])
        self.assertEqual(self.names(view), ["bob", "eve"])
        self.assertEqual(self.counts(view), (3, 2))

    def test_the_events_before_a_stop_are_applied_as_the_stream_has_them(self):
        insert = "INSERT INTO people VALUES ({}, '{}')"
        view = self.view(apply=lambda db, event: db.execute(insert.format(event.position, event.data.pop())))
        self.stream.append(joined(["wrong", "ann"], []))
        self.assertEqual(self.assert_fails("view_stopped", self.names, view).position, 1)
        self.assertIn("ann", self.stored_names(view))

    def test_a_view_whose_commit_fails_stops_and_still_takes_erasures(self):
        def apply(db, event):
            join(db, event)
            if event.data == "eve":
                db.execute("INSERT INTO notes VALUES (99)")

        notes = "CREATE TABLE notes (at BIGINT REFERENCES people DEFERRABLE INITIALLY DEFERRED)"
        view = self.view(schema=f"{SCHEMA}; {notes}", apply=apply)
        self.stream.append(joined("ann", "bob"))
        self.names(view)
        self.stream.append(joined("eve"))
        self.stream.erase(positions=[0])
        self.assertEqual(self.assert_fails("view_stopped", self.names, view).position, 2)
        self.assertRegex(self.stored_names(view), "^[^a]*bob[^e]*$")

    def test_tables_that_erase_fails_to_clean_are_dropped(self):
        views = [self.view(erase=lambda *_: 1 / 0), self.view("misspelt", erase=lambda *_: "rebuilt")]
        self.stream.append(joined("ann", "bob"))
        self.assertEqual(*map(self.names, views))
        self.stream.erase(positions=[1])
        for view in views * 2:
            self.assertEqual(self.assert_fails("view_stopped", self.names, view).position, 1)
            self.assertNotIn("bob", self.stored_names(view))

    def test_check_view_finds_an_erase_that_leaves_something(self):
        right = self.view(schema=SCHEMA.replace("0, 0", "NULL, NULL"))
        wrong = self.view("wrong", erase=lambda *_: None, schema=right.schema)
        self.stream.append(joined("ann", "bob"))
        for view in (right, wrong):
            self.stream.check_view(view)
        self.stream.erase(positions=[0])
        self.stream.check_view(right)
        error = self.assert_fails("view_differs", self.stream.check_view, wrong)
        self.assertRegex(str(error), "table people has the row .*ann")

    def test_check_view_leaves_out_events_that_come_during_it(self):
        view = self.view()
        self.stream.append(joined("ann"))
        other = self.new_stream()
        with recorded_requests(once(lambda sent: "before=" in sent.target, lambda: other.append(joined("bob")))):
            self.stream.check_view(view)
        self.assertEqual(self.names(view), ["ann", "bob"])


@in_places("temporary", "folder", "postgres", is_about_driver=True)
class Mistakes(ViewCase):
    def setUp(self):
        super().setUp()
        self.stream.append(joined("ann", "bob"))

    def test_apply_cannot_end_the_transaction(self):
        endings = [lambda db: db.execute("COMMIT"), lambda db: db.execute("ROLLBACK")]
        endings += [lambda db: db.commit(), lambda db: db.rollback()]
        if self.place != "postgres":
            endings += [lambda db: db.executescript("SELECT 1"), lambda db: db.__exit__(None, None, None)]
        for number, end in enumerate(endings):
            view = self.view(
                f"{number}", apply=lambda db, event, end=end: join(db, event) or event.position and end(db)
            )
            error = self.assert_fails("view_stopped", self.names, view)
            self.assertRegex(str(error), "position 1 .*(must not end its transaction|forbidden within a Transaction)")
            self.assertRegex(self.stored_names(view), "ann[^b]*$")

    def test_select_cannot_write(self):
        view = self.view()
        with self.assertRaisesRegex(Exception, "read-?only"):
            self.select(view, lambda db: db.execute("DELETE FROM people"))
        self.assertEqual(self.names(view), ["ann", "bob"])

    def test_db_and_its_cursors_end_with_their_function(self):
        view = self.view()
        db = self.select(view, lambda db: db)
        with self.assertRaisesRegex(Exception, "closed database|after the function"):
            db.execute("SELECT 1")
        with self.assertRaisesRegex(TypeError, "fetchall"):
            self.select(view, lambda db: (row for row in rows(db, "SELECT 1")))

    def test_the_client_cannot_be_called_from_the_functions_of_a_view(self):
        stream, inner = self.stream, self.view("inner")
        model = Model("any", [], 0, lambda *_: 0)
        calls = [lambda: stream.select(inner, len), lambda: stream.decide(model, list), lambda: stream.append([])]
        for number, nested in enumerate(calls):
            view = self.view(f"{number}", apply=lambda *_, nested=nested: nested())
            self.assertIn("must not be called within", str(self.assert_fails("view_stopped", self.names, view)))
        with self.assertRaisesRegex(RuntimeError, "select must not be called within select"):
            self.select(inner, lambda _: stream.select(inner, len))

    def test_a_schema_that_fails_leaves_nothing(self):
        for number, rest in enumerate(["CREATE TABEL a", "COMMIT"]):
            view = self.view(f"{number}", schema=f"{SCHEMA}; {rest}")
            for _ in range(2):
                self.assertRaisesRegex(ValueError, "The schema of the view '.' has failed", self.names, view)
            self.assertIsNone(self.stored_names(view))

    def test_two_views_cannot_have_one_name_and_version(self):
        self.assertEqual(self.names(self.view()), self.names(self.view()))
        self.assertRaisesRegex(ValueError, "another view", self.names, self.view(apply=join_in_capitals))
        self.assertEqual(self.names(self.view(apply=join_in_capitals, version=2)), ["ANN", "BOB"])

    def test_bad_arguments_are_named(self):
        wrong = {"version": None, "schema": "", "query": "a", "from_": "end", "on_progress": 1}
        for name, value in {**wrong, "bad_events": "skip", "hash_code": "no", "timeout": 0}.items():
            self.assertRaisesRegex((TypeError, ValueError), name, self.view, **{name: value})
        self.assertRaisesRegex(TypeError, "needs a view", self.stream.select, "people", len)
        self.assertRaisesRegex(ValueError, "max_age", self.names, self.view(), max_age=-1)


@in_places("folder", "postgres")
class Sharing(ViewCase):
    def test_a_page_is_dropped_if_another_client_has_advanced_the_tables(self):
        view = self.view(apply=count)
        self.stream.append(joined("ann"))
        self.names(view)
        self.stream.append(joined("bob"))
        other = self.new_stream()
        with recorded_requests(once(lambda _: True, lambda: self.names(view, other))) as requests:
            self.assertEqual(self.counts(view), (2, 0))
        self.assertEqual(len(requests), 2)

    def overtaken_read(self, view: View[Any], interfere: Callable[[], object]) -> tuple[list[str], int]:
        """Reads while another client commits a shorter page before each of its commits, at most five times.

        Returns the names and the number of pages of the read. `interfere` runs after the first of those commits.
        """
        other = self.new_stream()
        self.stream.append(joined("ann"))
        self.names(view)
        held: list[dict[str, Any]] = []
        pages_read = 0

        def stay_behind() -> None:
            self.stream.append(joined(f"early {pages_read}"))
            held.append(self.held_page(view, other))
            self.stream.append(joined(f"late {pages_read}"))

        def commit_first() -> None:
            with self.change_pages(lambda _: held.pop()):
                self.names(view, other)
            if pages_read == 1:
                interfere()
            stay_behind()

        stay_behind()
        own_pages = self.opened(view)._pages
        after = own_pages.after

        async def overtaken(*arguments: Any, **options: Any) -> Fetched:
            nonlocal pages_read
            fetched = await after(*arguments, **options)
            pages_read += 1
            if pages_read <= 5 and self.client is OnLoop:
                await asyncio.to_thread(commit_first)
            elif pages_read <= 5:
                commit_first()
            return fetched

        with patch.object(own_pages, "after", overtaken):
            return self.names(view), pages_read

    def test_a_read_keeps_its_first_goal_while_another_client_wins_each_commit(self) -> None:
        found = self.overtaken_read(self.view(), lambda: None)
        self.assertEqual(found, (["ann", "early 0", "late 0", "early 1"], 2))

    def test_a_page_of_another_mark_replaces_the_goal(self) -> None:
        view, eraser = self.view(), self.new_stream()
        found = self.overtaken_read(view, lambda: eraser.erase(positions=[0], views=[view]))
        self.assertEqual(found, (["early 0", "late 0", "early 1", "late 1", "early 2"], 3))

    def test_a_page_of_another_build_replaces_the_goal(self) -> None:
        view, builder = self.view(), self.new_stream()
        found = self.overtaken_read(view, lambda: builder.rebuild(view))
        self.assertEqual(found, (["ann", "early 0", "late 0", "early 1", "late 1", "early 2"], 3))

    def test_a_read_goes_on_if_another_client_has_reached_its_position_without_its_erasures(self):
        view, slow = self.view(), self.new_stream()
        self.stream.append(joined("ann"))
        self.names(view)
        self.stream.append(joined("bob"))
        page = self.held_page(view, slow)
        self.stream.erase(positions=[0])

        def commit_first():
            with self.change_pages(lambda _: page):
                self.assertEqual(self.names(view, slow), ["ann", "bob"])

        with recorded_requests(once(lambda sent: "before=" in sent.target, commit_first)):
            self.assertEqual(self.names(view), ["bob"])

    def test_a_page_that_was_requested_ahead_does_not_fit_other_tables_at_the_same_position(self):
        self.small_pages()
        self.stream.append(joined(*"abc"))
        slow = self.new_stream()
        first_page = self.held_page(self.view(), slow)
        self.stream.erase(positions=[0])

        def replace_tables():
            with self.change_pages(lambda _: first_page):
                self.assertRaises(ZeroDivisionError, slow.rebuild, self.view(on_progress=lambda _: 1 / 0))
            self.assertIn("a", self.stored_names(view))

        def report(progress):
            return progress.position == 1 and self.blocking(lambda: self.in_thread(replace_tables))

        view = self.view(on_progress=report)
        self.assertEqual(self.names(view), ["b", "c"])

    def test_clients_that_begin_at_once_apply_each_event_once(self):
        self.small_pages(5)
        view = self.view(apply=count)
        self.stream.append(joined(*range(30)))
        start = Barrier(4, timeout=WAIT_SECONDS)

        def read(stream):
            start.wait()
            return self.counts(view, stream)

        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(list(threads.map(read, [self.new_stream() for _ in range(4)])), [(30, 0)] * 4)

    def test_a_read_sees_one_snapshot(self):
        view = self.view()
        other = self.new_stream()

        def read(db):
            before = rows(db, "SELECT * FROM counts")
            with ThreadPoolExecutor() as threads:
                threads.submit(lambda: other.append(joined("ann")) and self.names(view, other)).result()
            return before, rows(db, "SELECT * FROM people")

        self.assertEqual(self.select(view, read), ([(0, 0)], []))

    def test_a_read_never_sees_a_build_that_another_client_has_begun(self):
        self.small_pages()
        self.stream.append(joined(*"abcde"))
        view = self.view()
        self.names(view)
        self.assertRaises(ZeroDivisionError, self.new_stream().rebuild, self.view(on_progress=lambda _: 1 / 0))
        self.assertEqual(self.names(view, max_age=DAY), [*"abcde"])

    def test_a_read_of_an_empty_stream_sees_no_page_of_a_former_history(self):
        view = self.view()
        self.assertEqual(self.names(view), [])
        former = self.new_stream(name="former")
        former.set_up()
        former.append(joined("ann"))
        slow = self.new_stream()
        self.opened(view, slow)._pages._routes = core_of(former)._routes
        self.assertEqual(self.names(view, slow), ["ann"])
        self.assertEqual(self.names(view, max_age=DAY), [])

    @needs_leat
    def test_a_token_for_some_events_cannot_advance_a_view_of_all(self):
        scope = {"basins": {"exact": self.basin}, "streams": {"exact": "shop"}, "ops": ["read"]}
        body = {"id": self.basin, "scope": scope | {"only_events": [{"tags": ["name:1"]}]}}
        tenant = self.new_stream(token=call("POST", "access-tokens", body)["access_token"])
        self.stream.append(joined("ann", "bob"))
        everything = self.view(query=[])
        self.assert_fails("permission_denied", self.names, everything, tenant)
        self.assertEqual(self.names(everything), ["ann", "bob"])
        self.assertEqual(self.names(self.view("own", query=[{"tags": ["name:1"]}]), tenant), ["bob"])

    def test_other_code_gets_its_own_tables_and_a_warning_if_the_version_is_the_same(self):
        view = self.view()
        self.stream.append(joined("ann"))
        self.names(view)
        with self.assertNoLogs("leat_events"):
            self.assertEqual(self.names(view, self.new_stream(code_version="2")), ["ann"])
            self.assertEqual(self.names(self.view(apply=join_in_capitals, version=2), self.new_stream()), ["ANN"])
        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.assertEqual(self.names(self.view(apply=join_in_capitals), self.new_stream()), ["ANN"])
        self.assertRegex(*log.output, "version is still 1")
        self.assertEqual(self.names(view), ["ann"])

    def test_tables_that_have_missed_an_erasure_are_dropped_after_a_day_without_use(self):
        abandoned, used, current = (self.view(version=version) for version in range(3))
        self.stream.append(joined("ann", "bob"))
        self.assertEqual(self.names(abandoned), self.names(used))
        with self.later(2 * DAY):
            self.names(used)
            self.assertIsNotNone(self.stored_names(abandoned))
            self.stream.erase(positions=[0])
            self.names(current)
            self.assertIsNone(self.stored_names(abandoned))
            self.assertIn("ann", self.stored_names(used))
            self.assertEqual(self.names(abandoned), ["bob"])

    def test_any_other_tables_are_dropped_after_30_days_without_use(self):
        former, current = self.view(), self.view(version=2)
        self.stream.append(joined("ann"))
        self.names(former)
        for days, is_kept in [(29, True), (31, False)]:
            with self.later(days * DAY):
                self.names(current)
            if self.place == "folder":
                self.assertEqual(len(list(self.folder.glob("views/*"))), 1 + is_kept)
            self.assertEqual(self.stored_names(former) is not None, is_kept)
