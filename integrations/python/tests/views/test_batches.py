"""A view in PostgreSQL can apply its events in batches."""

import logging
from dataclasses import dataclass

from places import QUERY, ViewCase, join, joined
from support import InMemory, OnLoop, add_variant

from leat_events import BadEventError, StoredEvent, postgres

SCHEMA = "CREATE TABLE people (at BIGINT, name TEXT CHECK (name != 'bad'))"
INSERT = "INSERT INTO people SELECT * FROM unnest(%s::bigint[], %s::text[])"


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
        self.assertEqual(self.calls, ["ann,bob,cy,dan,eve", "erase 2", "ann,bob", "erase 2", "dan,eve"])

    def test_a_view_stops_at_the_bad_event_of_a_batch_or_sets_only_that_aside(self):
        self.stream.append(joined("ann", "refused", "old", "bob", "cy", "bad", "dan", "bad"))
        self.stream.erase(positions=[2])
        stopping, view = self.in_batches(), self.in_batches(version=2, bad_events="set-aside")
        with self.assertLogs("leat_events", logging.WARNING):
            self.assertEqual(self.assert_fails("view_stopped", self.names, stopping).position, 5)
        self.assertEqual(self.stream.view_status(stopping).position, 4)
        self.assertEqual(self.names(view), ["ann", "bob", "cy", "dan"])
        self.assertEqual([event.position for event in self.stream.view_status(view).set_aside.events], [1, 5, 7])

    def test_check_view_finds_tables_that_depend_on_the_batches(self):
        view = self.in_batches(lambda db, events: db.execute("INSERT INTO people VALUES (%s)", [len(events)]))
        for name in ["ann", "bob"]:
            self.stream.append(joined(name))
            self.names(view)
        self.assert_fails("view_differs", self.stream.check_view, view)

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
