"""A view in PostgreSQL can be published under a name."""

import math
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from unittest.mock import patch

import psycopg
from analyst import ANN, AnalystCase
from places import DAY, QUERY, SCHEMA, join, joined, new_pool
from psycopg.errors import ObjectNotInPrerequisiteState
from support import WAIT_SECONDS, InMemory, OnLoop, add_variant

from leat_events import sqlite
from leat_events.views.postgres_catalog import quoted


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

    def columns(self):
        listed = "SELECT attname || ' ' || format_type(atttypid, atttypmod) FROM pg_attribute"
        return ", ".join(self.ask(f"{listed} WHERE attrelid = '{self.reports}.people'::regclass ORDER BY attnum"))

    def age(self, view, interval):
        """Moves the last catch-up of some tables into the past."""
        schema = self.new_stream().view_status(view).place["schema"]
        self.ask(f"UPDATE {schema}.leat_caught_up SET at = now() - interval '{interval}'")

    @contextmanager
    def open_report(self):
        """Yields the process id of a transaction that has read a published table."""
        with psycopg.connect() as notebook:
            self.ask(f"TABLE {self.reports}.people", notebook)
            yield notebook.info.backend_pid

    def with_columns(self, version, columns, before="", suffix=""):
        def apply(db, event):
            db.execute(
                "INSERT INTO people (at, name) VALUES (%s, %s)", [event.position, f"{event.data}{version}{suffix}"]
            )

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

    def test_a_lost_column_or_table_keeps_the_grants_but_is_refused_while_an_object_uses_it(self):
        self.published(self.with_columns(1, "at INTEGER, name TEXT, extra DATE", "CREATE TABLE more ();"))
        second, people = self.with_columns(2, "at BIGINT, name TEXT"), f"{self.reports}.people"
        self.ask(f"""
            REVOKE ALL ON {people} FROM {self.analyst}; GRANT SELECT (at, name, extra) ON {people} TO {self.analyst};
            GRANT TRIGGER ON {people} TO {self.analyst} WITH GRANT OPTION;
            ALTER DEFAULT PRIVILEGES IN SCHEMA {self.reports} GRANT SELECT ON TABLES TO PUBLIC
        """)
        grants = f"SELECT relacl::text FROM pg_class WHERE oid = '{people}'::regclass"
        before = self.ask(grants)
        for table, used in {"more": "*", "people": "extra"}.items():
            self.ask(f"CREATE VIEW {self.analyst}.total AS SELECT count({used}) FROM {self.reports}.{table}")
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

    def test_other_code_with_the_same_version_takes_a_publication_over_when_its_tables_are_abandoned_or_gone(self):
        view, bundled = (self.with_columns(1, "at BIGINT, name TEXT", suffix=suffix) for suffix in "ab")
        self.stream.publish_view(self.published(view), self.name, max_age=timedelta(hours=1))
        self.age(view, "50 seconds")
        self.names(bundled, self.new_stream())
        self.age(view, "61 seconds")
        self.names(self.with_columns(2, "at BIGINT, name TEXT"))
        self.names(self.with_columns(1, "at INTEGER, name TEXT"), self.new_stream())
        self.assertRegex(self.warnings(), "people differs.*Call publish_view")
        with self.open_report():
            self.names(bundled, self.new_stream())
        self.assertEqual(self.read(), ["ann1a", "bob1a"])
        self.names(bundled, self.new_stream())
        self.assertEqual(self.read(), ["ann1b", "bob1b"])
        self.stream.erase(ANN, views=[view])
        self.assertEqual(self.read(), ["bob1a"])
        self.age(view, "2 hours")
        self.assertRaisesRegex(ObjectNotInPrerequisiteState, "no catch-up", self.read)

    def test_old_tables_fail_their_reports_but_not_their_status(self):
        view = self.published(self.view())
        self.age(view, "25 hours")
        self.assertEqual(self.read(), ["ann", "bob"])
        self.age(view, "27 hours")
        self.assertRaisesRegex(ObjectNotInPrerequisiteState, r"no catch-up since \d{4}-.*Read or follow", self.read)
        self.assertEqual(self.status()[0], 1)
        self.names(view, self.new_stream())
        self.assertEqual(self.read(), ["ann", "bob"])
        self.stream.publish_view(view, self.name, max_age=math.inf)
        self.stream.rebuild(view)
        self.age(view, "10 years")
        self.assertEqual(self.read(), ["ann", "bob"])
        for wrong in [0, -1, math.nan]:
            self.assertRaisesRegex(ValueError, "max_age", self.stream.publish_view, view, self.name, max_age=wrong)

    def test_an_open_report_delays_only_a_change_which_lets_readers_through_and_names_that_report(self):
        view, second = self.published(self.view()), self.with_columns(2, "at BIGINT, name TEXT")
        waiting = f"SELECT 1 FROM pg_locks WHERE relation = '{self.reports}.people'::regclass AND NOT granted"
        self.names(second)
        with ThreadPoolExecutor() as threads, self.open_report() as process_id:
            self.stream.publish_view(view, self.name, max_age=60)
            with patch("leat_events.views.postgres_driver.LOCK_TIMEOUTS", 0.005):
                error = self.assert_fails("timed_out", self.stream.publish_view, second, self.name)
            self.assertIn(f"locked: {process_id}.", str(error))
            publishing = threads.submit(self.stream.publish_view, second, self.name)
            while not self.ask(waiting) and not publishing.done():
                time.sleep(0.01)
            self.assertEqual(self.read(), ["ann", "bob"])
        publishing.result(WAIT_SECONDS)
        self.assertEqual(self.read(), ["ann2", "bob2"])

    def test_a_column_that_no_object_uses_stays_as_a_placeholder_and_gets_its_name_and_grants_back(self):
        first = self.published(self.with_columns(1, """at INTEGER, name TEXT, "it's %s \\" DATE"""))
        second, people = self.with_columns(2, "at BIGINT, name TEXT"), f"{self.reports}.people"
        self.ask(f"""
            CREATE VIEW {self.analyst}.total AS SELECT count(name) FROM {people};
            REVOKE ALL ON {people} FROM {self.analyst}; GRANT SELECT (at, name) ON {people} TO {self.analyst}
        """)
        self.stream.publish_view(second, self.name)
        self.stream.rebuild(second)
        self.assertEqual(self.columns(), "leat_gone_1 integer, name text, leat_gone_2 date, at bigint")
        self.assertEqual((self.read(), self.ask(f"TABLE {self.analyst}.total")), (["ann2", "bob2"], [2]))
        self.ask(f"REVOKE SELECT (at) ON {people} FROM {self.analyst}")
        self.stream.publish_view(first, self.name)
        self.assertEqual(self.columns(), "at integer, name text, it's %s \\ date, leat_gone_3 bigint")
        self.assertRaisesRegex(psycopg.Error, "permission denied", self.read)
        self.assertEqual(self.read("ORDER BY name"), ["ann1", "bob1"])

    def test_a_table_that_is_gone_keeps_its_revocations(self):
        view, counts = self.published(self.view()), f"{self.reports}.counts"
        self.ask(f"ALTER DEFAULT PRIVILEGES IN SCHEMA {self.reports} GRANT SELECT ON TABLES TO {self.analyst}")
        self.ask(f"REVOKE ALL ON {counts} FROM {self.analyst}")
        self.stream.publish_view(self.with_columns(2, "at BIGINT, name TEXT"), self.name)
        self.assertRaises(ObjectNotInPrerequisiteState, self.ask, f"TABLE {counts}")
        self.stream.publish_view(view, self.name)
        self.assertEqual(self.ask(f"TABLE {counts}"), [2])
        self.assertRaisesRegex(psycopg.Error, "permission denied", self.ask, f"TABLE {counts}", self.reader)

    def test_row_security_and_a_role_that_does_not_own_the_tables_are_refused(self):
        secured = self.view(version=2, schema=f"{SCHEMA}; ALTER TABLE people ENABLE ROW LEVEL SECURITY")
        error = self.assert_fails("publish_refused", self.stream.publish_view, secured, self.name)
        self.assertIn("row security", str(error))
        self.ask(f'GRANT CREATE ON DATABASE "{self.admin.info.dbname}" TO {self.analyst}')
        pool, close = new_pool(self.client is OnLoop, {"options": f"-c role={self.analyst}"})
        self.addCleanup(close)
        with patch.object(self, "pool", lambda: pool):
            own = self.view(erase=None)
        self.names(own)
        # A catch-up would now rebuild the tables with the other role.
        self.stream.erase(ANN)
        error = self.assert_fails("publish_refused", self.new_stream().publish_view, self.view(erase=None), self.name)
        self.assertIn(f"role {self.analyst}", str(error))
        self.stream.publish_view(own, self.name)
        self.assertEqual(self.read(), ["bob"])

    def test_an_own_domain_is_published_as_its_base_type_but_text_from_0_3_0_stays_until_the_next_call(self):
        arguments = 1, "at amount, name TEXT", "CREATE DOMAIN amount AS NUMERIC(9, 2);"
        view, bundled = self.published(self.with_columns(*arguments)), self.with_columns(*arguments, suffix="b")
        schema, gate = self.schema_of(view), f"{self.reports}.leat_require_tables"
        [marker] = self.ask(f"SELECT substring(prosrc FROM 'Leat view \\w+') FROM pg_proc WHERE prosrc ~ '{schema}'")
        self.ask(f"""
            DROP VIEW {self.reports}.people;
            CREATE OR REPLACE FUNCTION {gate}(are_built boolean) RETURNS boolean LANGUAGE plpgsql
                AS $$ BEGIN /* {marker} in schema {schema} */ RETURN true; END $$;
            CREATE VIEW {self.reports}.people AS SELECT at::text, name FROM {schema}.people WHERE {gate}(true);
            GRANT SELECT ON {self.reports}.people TO {self.analyst}
        """)
        self.age(view, "2 minutes")
        server = self.new_stream()
        self.names(bundled, server)
        server.rebuild(bundled)
        self.assertEqual((self.columns(), self.read()), ("at text, name text", ["ann1b", "bob1b"]))
        server.publish_view(bundled, self.name)
        self.assertEqual(self.columns(), "at numeric(9,2), name text")


add_variant(Published, "InMemoryAsync", InMemory, client=OnLoop)
