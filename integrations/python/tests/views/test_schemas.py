"""Schemas that would keep erased rows, or silently find the wrong ones."""

from uuid import uuid4

import psycopg
from places import SCHEMA, ViewCase, join, joined, rows
from support import InMemory


class Postgres(InMemory, ViewCase):
    place = "postgres"

    def setUp(self):
        super().setUp()
        self.stream.append(joined("ann", "bob"))
        self.outside = f"outside_{uuid4().hex}"
        self.admin = self.enterContext(psycopg.connect(autocommit=True))
        self.admin.execute(f"CREATE SCHEMA {self.outside}; CREATE TABLE {self.outside}.former (at BIGINT PRIMARY KEY)")
        self.addCleanup(self.admin.execute, f"DROP SCHEMA {self.outside} CASCADE")

    def test_a_schema_may_create_nothing_in_another_one(self):
        scripts = [
            "CREATE TABLE {}.more (name TEXT)",
            "CREATE TYPE {}.more AS ENUM ('a')",
            "DO $$ BEGIN CREATE TYPE {}.more AS ENUM ('a'); EXCEPTION WHEN duplicate_object THEN NULL; END $$",
            "CREATE FUNCTION {}.more() RETURNS INTEGER LANGUAGE SQL AS 'SELECT 1'",
            "CREATE TEMPORARY TABLE more (name TEXT)",
            "SET LOCAL search_path TO {}; CREATE TABLE more (name TEXT)",
            "ALTER TABLE people SET SCHEMA {}",
            "ALTER TABLE people ADD FOREIGN KEY (at) REFERENCES {}.former",
        ]
        for number, script in enumerate(scripts):
            view = self.view(f"{number}", schema=f"{SCHEMA}; {script.format(self.outside)}")
            self.assertRaisesRegex(ValueError, "its own schema.*(more|people|former)", self.names, view)
            self.assertIsNone(self.stored_names(view))

    def test_apply_may_read_but_not_write_a_table_in_another_schema(self):
        table = f"{self.outside}.former"
        reading = self.view("reading", apply=lambda db, event: db.execute(f"TABLE {table}") and join(db, event))
        self.assertEqual(self.names(reading), ["ann", "bob"])
        view = self.view(
            schema=f"{SCHEMA}; CREATE TABLE IF NOT EXISTS {table} ()",
            apply=lambda db, event: event.position and db.execute(f"INSERT INTO {table} VALUES (1)"),
            bad_events="set-aside",
        )
        self.assertRegex(str(self.assert_fails("view_stopped", self.names, view)), f"position 1 .*own schema.*{table}")
        self.assertEqual(rows(self.admin, f"TABLE {table}"), [])

    def test_a_schema_may_create_an_extension_in_another_one(self):
        extension = f"CREATE EXTENSION IF NOT EXISTS pg_trgm SCHEMA {self.outside}"
        search = f"CREATE INDEX ON people USING gin (name {self.outside}.gin_trgm_ops)"
        self.assertEqual(self.names(self.view(schema=f"{extension}; {SCHEMA}; {search}")), ["ann", "bob"])

    def test_citext_is_refused_unless_its_operators_are_in_the_search_path(self):
        self.admin.execute(f"CREATE EXTENSION citext SCHEMA {self.outside}")
        self.addCleanup(self.admin.execute, "DROP EXTENSION citext CASCADE")
        kind = f"{self.outside}.citext"
        for number, column in enumerate([kind, f"{kind}[]", "address"]):
            view = self.view(f"{number}", schema=f"CREATE DOMAIN address AS {kind}; CREATE TABLE mail (at {column})")
            self.assertRaisesRegex(ValueError, "mail.at has the type .*citext.*compare it as text", self.names, view)
        self.admin.execute("DROP EXTENSION citext; CREATE EXTENSION citext SCHEMA pg_catalog")
        view = self.view(schema=SCHEMA.replace("TEXT", "citext"))
        self.assertEqual(self.select(view, lambda db: rows(db, "SELECT at FROM people WHERE name = 'BOB'")), [(1,)])


def index(db, event):
    row = db.execute("INSERT INTO people VALUES (?, ?)", [event.position, event.data]).lastrowid
    db.execute("INSERT INTO search (rowid, name) VALUES (?, ?)", [row, event.data])


def remove_row(db, event):
    db.execute("DELETE FROM people WHERE at = ?", [event.position])


def unindex(db, event):
    delete = "INSERT INTO search (search, rowid, name) SELECT 'delete', rowid, name FROM people WHERE at = ?"
    db.execute(delete, [event.position])
    remove_row(db, event)


class Sqlite(InMemory, ViewCase):
    def searchable(self, module, erase):
        schema = f"CREATE TABLE people (at, name); CREATE VIRTUAL TABLE search USING {module}"
        return self.view(module, schema=schema, apply=index, erase=erase)

    def test_a_search_finds_the_same_person_after_an_erasure_and_in_a_copy(self):
        search = "SELECT people.name FROM search('bob') JOIN people ON people.rowid = search.rowid"
        views = [self.searchable(f"fts5 (name, content='{content}')", unindex) for content in ["people", ""]]
        self.stream.append(joined("ann", "bob", *"abcdefghij"))
        self.assertEqual(*map(self.names, views))
        self.stream.erase(positions=[0])
        for view in views:
            for stream in [self.stream, self.new_stream()]:
                self.assertEqual(self.select(view, lambda db: rows(db, search), stream), [("bob",)])

    def test_check_view_finds_a_word_that_erase_has_left_in_a_search_index(self):
        right = self.searchable("fts5 (name, content=people)", unindex)
        wrong = [self.searchable(f"{module}(name, content=people)", remove_row) for module in ["fts4", "FTS5"]]
        self.stream.append(joined("zebedee", "bob"))
        for view in [right, *wrong]:
            self.stream.check_view(view)
        self.stream.erase(positions=[0])
        self.stream.check_view(right)
        for view in wrong:
            self.assertRegex(str(self.assert_fails("view_differs", self.stream.check_view, view)), "search .*zebedee")

    def test_a_schema_may_create_no_temporary_or_attached_table(self):
        for number, script in enumerate(["CREATE TEMP TABLE more (name)", "ATTACH ':memory:' AS other"]):
            view = self.view(f"{number}", schema=f"{SCHEMA}; {script}")
            self.assertRaisesRegex(ValueError, "its own file", self.names, view)
