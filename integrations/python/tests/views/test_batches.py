"""A view in PostgreSQL can apply its events in batches."""

import logging
from dataclasses import dataclass
from itertools import starmap

import psycopg
from places import QUERY, ViewCase, join, joined
from support import InMemory, OnLoop, add_variant

from leat_events import BadEventError, StoredEvent, postgres
from leat_events.views.database import timed_out

SCHEMA = "CREATE TABLE people (at BIGINT, name TEXT CHECK (name != 'bad'))"
INSERT = "INSERT INTO people SELECT * FROM unnest(%s::bigint[], %s::text[])"
TOO_SLOW = "SET LOCAL statement_timeout = 1; SELECT pg_sleep(100)"


class Batches(InMemory, ViewCase):
    place = "postgres"

    def in_batches(self, apply_batch=None, **options):
        calls = self.calls = []

        def insert(db, events):
            names = [event.data for event in events]
            calls.append(",".join(names))
            db.execute(INSERT, [[event.position for event in events], names])
            events.clear()
            if "refused" in names:
                raise BadEventError

        def erase(db, event):
            calls.append(f"erase {event.position}")
            db.execute("DELETE FROM people WHERE at = %s", [event.position])

        functions = {"apply_batch": self.adapted(apply_batch or insert), "erase": self.adapted(erase)}
        options = {"version": 1, "query": QUERY, "schema": SCHEMA, **functions, **options}
        return postgres.view("people", pool=self.pool(), **options)

    def test_a_page_is_one_batch_which_only_erased_events_divide(self):
        view = self.in_batches()
        self.stream.append(joined("ann", "bob", "cy", "dan", "eve"))
        self.names(view)
        self.stream.erase(positions=[2])
        self.assertEqual(self.names(view), ["ann", "bob", "dan", "eve"])
        self.stream.check_view(view)
        builds = ["ann,bob", "erase 2", "dan,eve", "ann", "bob", "erase 2", "dan", "eve"]
        self.assertEqual(self.calls, ["ann,bob,cy,dan,eve", "erase 2", *builds])

    def test_a_view_stops_at_the_bad_event_of_a_batch_or_sets_only_that_aside(self):
        self.stream.append(joined("ann", "refused", "old", "bob", "cy", "bad", "dan", "bad"))
        self.stream.erase(positions=[2])
        stopping, view = self.in_batches(), self.in_batches(version=2, bad_events="set-aside")
        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.assertEqual(self.assert_fails("view_stopped", self.names, stopping).position, 5)
        self.assertNotIn("is slow", str(log.output))
        self.assertEqual(self.stream.view_status(stopping).position, 4)
        self.assertEqual(self.names(view), ["ann", "bob", "cy", "dan"])
        self.assertEqual([event.position for event in self.stream.view_status(view).set_aside.events], [1, 5, 7])

    def test_check_view_finds_tables_that_depend_on_the_batches(self):
        view = self.in_batches(lambda db, events: db.execute("INSERT INTO people VALUES (%s)", [len(events)]))
        for name in ["ann", "bob"]:
            self.stream.append(joined(name))
            self.names(view)
        self.assert_fails("view_differs", self.stream.check_view, view)

    def test_check_view_also_builds_from_single_events(self):
        view = self.in_batches(lambda db, events: db.execute("INSERT INTO people VALUES (%s)", [len(events)]))
        self.stream.append(joined("ann", "bob"))
        self.assertIn("from single events", str(self.assert_fails("view_differs", self.stream.check_view, view)))

    def limited(self, fail, events_max=2):
        """A view that runs `fail` first in each larger batch. `sizes` has those of all calls."""
        sizes = self.sizes = []

        def insert(db, events):
            sizes.append(len(events))
            if len(events) > events_max:
                fail(db)
            db.execute(INSERT, [[event.position for event in events], [event.data for event in events]])

        self.stream.append(joined(*"abcdefgh"))
        return self.in_batches(insert, bad_events="set-aside", hash_code=False)

    def assert_halved(self, fail, cause):
        view = self.limited(fail)
        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.assertEqual(self.names(view), [*"abcdefgh"])
            self.stream.append(joined(*"ijk"))
            self.names(view)
        self.assertEqual(self.sizes, [8, 4, 2, 2, 2, 2, 3, 2, 1])
        self.assertRegex(*log.output, f"parts have all succeeded.*{cause}")

    def test_a_batch_with_too_many_parameters_is_halved_until_a_catch_up_succeeds(self):
        self.assert_halved(lambda db: db.execute("SELECT " + ",".join(["%s"] * 65_536), [None] * 65_536), "parameters")

    def test_a_batch_that_meets_the_statement_timeout_is_halved_until_a_catch_up_succeeds(self):
        self.assert_halved(lambda db: db.execute(TOO_SLOW), "statement timeout")

    def test_after_a_timeout_of_the_client_the_read_fails_and_the_next_one_takes_half(self):
        def time_out(_):
            raise timed_out("an answer of PostgreSQL", 30)

        view = self.limited(time_out)
        for _ in range(2):
            self.assert_fails("timed_out", self.names, view)
        with self.assertLogs("leat_events", logging.WARNING):
            self.assertEqual((self.names(view), self.sizes), ([*"abcdefgh"], [8, 4, 2, 2, 2, 2]))

    def test_a_timeout_of_a_single_event_fails_the_read_but_sets_nothing_aside(self):
        view = self.limited(lambda db: db.execute(TOO_SLOW), events_max=0)
        self.assertRaises(psycopg.errors.QueryCanceled, self.names, view)
        status = self.stream.view_status(view)
        self.assertEqual((self.sizes, status.failure, status.set_aside.count), ([8, 4, 2, 1], None, 0))

    def test_a_batch_whose_parts_all_succeed_causes_one_warning_with_its_error(self):
        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.assertEqual(self.names(self.limited(lambda db: db.execute("SELECT 1 / 0"))), [*"abcdefgh"])
        self.assertRegex(*log.output, "parts have all succeeded.*division by zero")

    def test_a_generator_stops_the_view_and_sets_nothing_aside(self):
        self.stream.append(joined("ann", "bob"))
        lazy = [(each for each in "a"), map(str, "a"), starmap(str, "a"), [(each for each in "a")]]
        for version, returned in enumerate(lazy):
            options = {"version": version, "bad_events": "set-aside", "hash_code": False}
            view = self.in_batches(lambda *_, returned=returned: returned, **options)
            error = self.assert_fails("view_stopped", self.names, view)
            self.assertRegex(str(error), "position 0.*returned a generator")

    def test_the_statements_in_a_returned_list_run_once(self):
        def insert(db, events):
            return [db.execute("INSERT INTO people VALUES (%s, %s)", [event.position, event.data]) for event in events]

        async def insert_later(db, events):
            return insert(db, events)

        self.stream.append(joined("ann", "bob"))
        for version, function in enumerate([insert, insert_later] if self.client is OnLoop else [insert]):
            options = {"version": version, "query": QUERY, "schema": SCHEMA, "pool": self.pool()}
            self.assertEqual(self.names(postgres.view("people", apply_batch=function, **options)), ["ann", "bob"])

    def test_a_view_has_either_apply_or_apply_batch(self):
        self.assertRaisesRegex(TypeError, "either apply or apply_batch", self.in_batches, apply=join)
        options = {"version": 1, "query": QUERY, "schema": SCHEMA, "pool": self.pool()}
        self.assertRaisesRegex(TypeError, "either apply or apply_batch", postgres.view, "people", **options)

    def test_an_annotation_with_a_class_that_the_events_lack_gets_a_warning(self):
        @dataclass
        class Joined:
            name: str

        def insert(db, events: list[StoredEvent[Joined]]):
            pass

        view = postgres.view("people", version=1, query=QUERY, schema=SCHEMA, apply_batch=insert, pool=self.pool())
        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.stream.view_status(view)
        self.assertRegex(*log.output, r"StoredEvent\[Joined\], but gets a dict")


add_variant(Batches, "Async", client=OnLoop)
