"""A view in PostgreSQL can be published under a name."""

import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from analyst import ANN, AnalystCase
from places import DAY, QUERY, SCHEMA, join, joined
from psycopg.errors import ObjectNotInPrerequisiteState
from support import WAIT_SECONDS, InMemory, OnLoop, add_variant

from leat_events import sqlite
from leat_events.views.postgres_publications import quoted


class Published(AnalystCase):
    def setUp(self):
        super().setUp()
        self.name = f'Reports "$1" %s? of {self.analyst}'
        self.reports = quoted(self.name)
        self.reader = self.enterContext(psycopg.connect(autocommit=True, options=f"-c role={self.analyst}"))

    def published(self, view):
        """Publishes the view, and lets the analyst's role read it."""
        self.stream.publish_view(view, self.name)
        self.ask(f"GRANT USAGE ON SCHEMA {self.reports} TO {self.analyst}")
        self.ask(f"GRANT SELECT ON ALL TABLES IN SCHEMA {self.reports} TO {self.analyst}")
        return view

    def read(self, rest="ORDER BY at"):
        return self.ask(f"SELECT name FROM {self.reports}.people {rest}", self.reader)

    def status(self):
        return self.reader.execute(f"TABLE {self.reports}.leat_status").fetchone()

    def assert_unbuilt(self, rest=""):
        self.assertRaisesRegex(ObjectNotInPrerequisiteState, "being built again, or were dropped", self.read, rest)

    def with_columns(self, version, columns, before=""):
        def apply(db, event):
            db.execute("INSERT INTO people (at, name) VALUES (%s, %s)", [event.position, f"{event.data}{version}"])

        return self.view(version=version, schema=f"{before} CREATE TABLE people ({columns})", apply=apply, erase=None)

    def test_grants_and_dependent_objects_survive_new_versions_rebuilds_and_erasures_and_the_last_call_wins(self):
        self.published(self.with_columns(1, "at BIGINT, name TEXT"))
        self.ask(f"CREATE VIEW {self.analyst}.total AS SELECT count(name) FROM {self.reports}.people")
        second = self.with_columns(2, "extra DATE, name TEXT, at BIGINT")
        self.stream.publish_view(second, self.name)
        columns = self.reader.execute(f"TABLE {self.reports}.people").description
        self.assertEqual([column.name for column in columns], ["at", "name", "extra"])
        self.stream.publish_view(self.with_columns(3, "at BIGINT, name TEXT, extra DATE"), self.name)
        self.stream.rebuild(second)
        self.assertEqual(self.read(), ["ann3", "bob3"])
        self.stream.publish_view(second, self.name)
        self.new_stream().rebuild(second)
        self.assertEqual(self.read(), ["ann2", "bob2"])
        self.new_stream().erase(ANN, views=[second])
        self.assertEqual((self.read(), self.ask(f"TABLE {self.analyst}.total"), self.warnings()), (["bob2"], [1], ""))
        self.assertRaisesRegex(psycopg.Error, "cannot delete", self.ask, f"DELETE FROM {self.reports}.people")

    def test_a_lost_column_or_table_keeps_the_grants_but_is_refused_while_an_object_depends_on_it(self):
        self.published(self.with_columns(1, "at INTEGER, name TEXT, extra DATE", "CREATE TABLE more ();"))
        second, people = self.with_columns(2, "at BIGINT, name TEXT"), f"{self.reports}.people"
        self.ask(f"""
            REVOKE ALL ON {people} FROM {self.analyst}; GRANT SELECT (at, name, extra) ON {people} TO {self.analyst};
            GRANT TRIGGER ON {people} TO {self.analyst} WITH GRANT OPTION;
            ALTER DEFAULT PRIVILEGES IN SCHEMA {self.reports} GRANT SELECT ON TABLES TO PUBLIC
        """)
        grants = f"SELECT relacl::text FROM pg_class WHERE oid = '{people}'::regclass"
        before = self.ask(grants)
        for table in ["more", "people"]:
            self.ask(f"CREATE VIEW {self.analyst}.total AS SELECT count(*) FROM {self.reports}.{table}")
            error = self.assert_fails("publish_refused", self.stream.publish_view, second, self.name)
            self.assertRegex(str(error), f"{table}.* is gone.*view {self.analyst}.total")
            self.assertEqual(self.read(), ["ann1", "bob1"])
            self.ask(f"DROP VIEW {self.analyst}.total")
        self.stream.publish_view(second, self.name)
        self.assertEqual((self.read(), self.ask(grants)), (["ann2", "bob2"], before))

    def test_own_types_are_published_as_text_and_indexes_are_used(self):
        columns = """at BIGINT, name VARCHAR(9) COLLATE "C" UNIQUE, felt mood DEFAULT 'glad'"""
        self.stream.rebuild(self.published(self.with_columns(1, columns, "CREATE TYPE mood AS ENUM ('glad');")))
        self.assertEqual((self.read("WHERE felt LIKE 'gl%' AND at = 1"), self.warnings()), (["bob1"], ""))
        plan = self.ask(f"EXPLAIN SELECT * FROM {self.reports}.people WHERE name = 'bob1'")
        self.assertRegex(" ".join(plan), "One-Time Filter.*Index Cond")

    def test_a_reader_gets_no_half_table_not_even_with_an_old_snapshot(self):
        seen = []

        def look(progress):
            if self.is_published and progress.position == 0:
                self.assert_unbuilt("WHERE name = 'ann'")
                seen.append(self.status())
                self.ask("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", self.reader)

        self.small_pages(1)
        self.is_published = False
        view = self.published(self.view(on_progress=look))
        self.is_published = True
        self.stream.rebuild(view)
        self.assert_unbuilt()
        self.ask("ROLLBACK", self.reader)
        self.assertEqual((seen, self.read()), ([(None, None)], ["ann", "bob"]))

    def test_an_erasure_drops_a_published_former_version_and_warns_and_any_process_restores_it(self):
        view = self.published(self.view())
        self.stream.erase(ANN, views=[self.view(version=2)])
        self.assert_unbuilt()
        self.assertRegex(self.warnings(), "schema Reports.* fails all queries")
        self.names(view, self.new_stream())
        self.assertEqual(self.read(), ["bob"])

    def test_the_cleanup_spares_published_tables_unless_they_have_missed_an_erasure(self):
        self.published(self.view())
        with self.later(31 * DAY):
            self.names(self.view(version=2), self.new_stream())
            self.assertEqual(self.read(), ["ann", "bob"])
            self.stream.erase(ANN)
            self.names(self.view(version=2), self.new_stream())
        self.assert_unbuilt()
        self.assertRegex(self.warnings(), "published as Reports.* were dropped")

    def test_each_catch_up_of_any_process_keeps_the_status_current(self):
        view, earlier = self.view(), self.new_stream()
        self.names(view, earlier)
        self.published(view)
        statuses = [self.status()]
        self.stream.append(joined("cy"))
        for seconds in [0, 5]:
            with self.later(seconds):
                self.names(view, earlier)
            statuses.append(self.status())
        positions, times = zip(*statuses, strict=True)
        self.assertEqual((positions, list(times)), ((1, 2, 2), sorted(set(times))))

    def test_the_view_of_an_empty_stream_has_empty_tables(self):
        self.stream = self.stream.for_stream("empty")
        self.stream.set_up()
        self.stream.rebuild(self.published(self.view()))
        self.assertEqual((self.read(), self.status()[0]), ([], None))

    def test_a_rebuild_outlasts_a_deadlock_with_a_report(self):
        view = self.published(self.view())
        waiting = f"SELECT 1 FROM pg_locks WHERE relation = '{self.reports}.people'::regclass AND NOT granted"
        with ThreadPoolExecutor() as threads, psycopg.connect() as report:
            self.ask(f"SET LOCAL deadlock_timeout = '1h'; TABLE {self.reports}.people", report)
            rebuilding = threads.submit(self.stream.rebuild, view)
            while not self.ask(waiting) and not rebuilding.done():
                time.sleep(0.01)
            self.ask(f"TABLE {self.reports}.counts", report)
        rebuilding.result(WAIT_SECONDS)
        self.assertEqual(self.read(), ["ann", "bob"])

    def test_a_schema_with_other_content_a_wrong_name_and_a_view_in_sqlite_are_refused(self):
        view = self.published(self.view())
        error = self.assert_fails("publish_refused", self.stream.publish_view, self.view("others"), self.name)
        self.assertIn("another view or stream", str(error))
        self.ask(f"CREATE TABLE {self.analyst}.people ()")
        error = self.assert_fails("publish_refused", self.stream.publish_view, view, self.analyst)
        self.assertIn(f"it has the table {self.analyst}.people", str(error))
        for wrong in ["", "é" * 32, "pg_a", "leat_a"]:
            self.assertRaisesRegex(ValueError, "name of a published schema", self.stream.publish_view, view, wrong)
        in_sqlite = sqlite.view("local", version=1, query=QUERY, schema=SCHEMA, apply=join)
        self.assertRaisesRegex(TypeError, "is in SQLite", self.stream.publish_view, in_sqlite, self.name)


add_variant(Published, "InMemoryAsync", InMemory, client=OnLoop)
