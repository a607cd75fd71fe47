"""Other people's objects on the tables of a view survive its rebuilds and erasures."""

import re
from unittest.mock import patch

from analyst import ANN, AnalystCase
from places import DAY, SCHEMA, join, joined, new_pool


class Dependents(AnalystCase):
    def retired(self):
        return re.findall(r"retired_\w+", self.warnings())[-1]

    def test_a_rebuild_keeps_each_kind_of_object_and_empties_the_former_tables(self):
        objects = {
            "view %.by_name": "CREATE VIEW %.by_name AS SELECT name FROM @.people",
            "column felt of table %.days": "CREATE TABLE %.days (felt @.mood)",
            "function %.total": "CREATE FUNCTION %.total() RETURNS bigint RETURN (SELECT count(*) FROM @.people)",
            "view inner_one": "CREATE VIEW @.inner_one AS TABLE @.people",
            "table notes": "CREATE TABLE @.notes ()",
            "index by_name": "CREATE INDEX by_name ON @.people (name)",
            "policy nobody": "CREATE POLICY nobody ON @.people USING (false)",
        }
        view = self.view(schema=f"{SCHEMA}; CREATE TYPE mood AS ENUM ('glad')")
        for name, statement in objects.items():
            self.ask(statement.replace("%", self.analyst).replace("@", self.schema_of(view)))
            self.stream.rebuild(view)
            self.assertIn(name.replace("%", self.analyst), self.warnings().splitlines()[-1])
            self.assertEqual(
                [self.ask(f"TABLE {self.retired()}.{table}") for table in ["people", "leat_view"]], [[], []]
            )
            self.assertEqual(self.names(view), ["ann", "bob"])
        self.assertEqual(self.ask(f"SELECT {self.analyst}.total() FROM {self.analyst}.by_name"), [])

    def test_the_own_objects_of_a_view_are_dropped_without_a_warning(self):
        def apply(db, event):
            db.execute(f"CREATE TABLE part_{event.position} PARTITION OF parts FOR VALUES IN ({event.position})")
            db.execute("CREATE TABLE IF NOT EXISTS later (id SERIAL PRIMARY KEY, name TEXT)")
            db.execute("CREATE INDEX IF NOT EXISTS later_by_name ON later (name)")
            join(db, event)

        schema = f"""{SCHEMA}; CREATE VIEW named AS TABLE people; CREATE MATERIALIZED VIEW kept AS TABLE named;
            CREATE TABLE parts (id SERIAL PRIMARY KEY, at BIGINT REFERENCES people) PARTITION BY LIST (id)"""
        view = self.view(schema=schema, apply=apply, erase=None)
        self.names(view)
        self.stream.erase(ANN, views=[view])
        self.assertEqual((self.names(view), self.warnings()), (["bob"], ""))

    def test_an_erasure_and_the_cleanup_keep_an_sql_view_on_a_former_version(self):
        for former in [self.view(), self.view("unused")]:
            self.ask(f"CREATE VIEW {self.analyst}.{former.name} AS TABLE {self.schema_of(former)}.people")
        self.stream.erase(ANN, views=[self.view(version=2)])
        self.assertEqual(self.ask(f"TABLE {self.analyst}.people"), [])
        with self.later(31 * DAY):
            self.names(self.view(version=2), self.new_stream())
        self.assertEqual(self.ask(f"TABLE {self.analyst}.unused"), [])
        self.assertRegex(self.warnings(), r"analyst_\w+\.people.*\n.*analyst_\w+\.unused")

    def test_a_materialized_view_on_retired_tables_fails_each_erasure_of_its_view_that_does_not_list_it(self):
        view = self.view(erase=None)
        self.ask(f"CREATE MATERIALIZED VIEW {self.analyst}.yesterday AS TABLE {self.schema_of(view)}.people")
        for named in [view, self.view(version=2)]:
            error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[named])
            self.assertIn(f"{self.analyst}.yesterday", str(error))
        self.assertEqual(self.names(view), ["bob"])
        self.stream.erase(ANN, views=[self.view("people_by_day")])
        self.stream.erase(ANN, views=[view], materialized_views=[f"{self.analyst}.yesterday"])
        self.ask(f"DROP SCHEMA {self.analyst} CASCADE")
        self.stream.erase(ANN, views=[view])
        self.assertEqual(self.ask(f"SELECT to_regnamespace('{self.retired()}')"), [None])

    def test_a_materialized_view_on_published_tables_fails_an_erasure_unless_that_lists_it(self):
        view, name, copy = self.view(), f"Reports; of {self.analyst}", f"{self.analyst}.yesterday"
        self.stream.publish_view(view, name)
        self.ask(f'CREATE MATERIALIZED VIEW {copy} AS SELECT name FROM "{name}".people')
        self.assertRaisesRegex(TypeError, "must be a list", self.stream.erase, ANN, materialized_views=copy)
        for named in [view, self.view(version=2)]:
            for _ in range(2):
                error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[named])
                self.assertRegex(str(error), f"{copy}.*materialized_views")
                self.ask(f"VACUUM FULL {copy}")
            self.stream.erase(ANN, views=[named], materialized_views=[copy])

    def test_logical_replication_stops_no_view_and_only_then_are_the_tables_from_0_3_0_altered(self):
        view = self.view(schema=f"{SCHEMA}; ALTER TABLE counts REPLICA IDENTITY FULL")
        self.stream.publish_view(view, f"{self.analyst}_reports")
        schema = self.schema_of(view)
        own = f"SELECT relname FROM pg_class WHERE relnamespace = '{schema}'::regnamespace AND relname ~ '^leat_'"
        lacking = f"{own} AND relkind = 'r' AND relreplident != 'f'"
        self.assertEqual(self.ask(lacking), [])
        for table in ["leat_view", "leat_guard"]:
            self.ask(f"ALTER TABLE {schema}.{table} REPLICA IDENTITY DEFAULT")
        self.stream.append(joined("cy", tag="other"))
        self.names(view)
        self.assertEqual(len(self.ask(lacking)), 2)
        self.ask(f"CREATE PUBLICATION {self.analyst} FOR ALL TABLES")
        self.addCleanup(self.ask, f"DROP PUBLICATION {self.analyst}")
        self.stream.erase(ANN, views=[view])
        self.assertEqual(self.names(view), ["bob", "cy"])
        self.ask(f"ALTER TABLE {schema}.leat_caught_up REPLICA IDENTITY DEFAULT")
        self.names(view, self.new_stream())
        self.assertEqual((self.ask(lacking), self.warnings()), ([], ""))

    def test_a_view_may_advance_a_sequence_in_another_schema_but_not_change_it(self):
        self.ask(f"CREATE SEQUENCE {self.analyst}.revision")
        advancing = f"SELECT nextval('{self.analyst}.revision')"
        self.names(self.view(schema=f"{SCHEMA}; {advancing}", apply=lambda db, _: db.execute(advancing)))
        self.assertEqual(self.ask(advancing), [4])
        changing = self.view(
            version=2, apply=lambda db, _: db.execute(f"ALTER SEQUENCE {self.analyst}.revision RESTART")
        )
        self.assertIn("own schema", str(self.assert_fails("view_stopped", self.names, changing)))

    def test_a_schema_without_a_list_of_its_objects_keeps_those_of_another_role(self):
        schema = self.schema_of(self.view())
        self.ask(f"COMMENT ON TABLE {schema}.leat_view IS NULL; CREATE TABLE {schema}.notes AS SELECT 'mine'")
        self.ask(f"ALTER TABLE {schema}.notes OWNER TO {self.analyst}")
        self.stream.rebuild(self.view())
        self.assertEqual([self.ask(f"TABLE {self.retired()}.{table}") for table in ["notes", "people"]], [["mine"], []])

    def test_the_name_of_a_retired_schema_stays_text(self):
        view = self.view(erase=None)
        self.ask(f"CREATE VIEW {self.analyst}.everybody AS TABLE {self.schema_of(view)}.people")
        self.stream.rebuild(view)
        name = f"{self.retired()[:45]}; Old copy"
        self.ask(f'ALTER SCHEMA {self.retired()} RENAME TO "{name}"; DROP VIEW {self.analyst}.everybody')
        self.stream.erase(ANN, views=[view])
        self.assertEqual(self.ask(f"SELECT nspname FROM pg_namespace WHERE nspname = '{name}'"), [])

    def test_a_foreign_key_keeps_its_definition_and_its_rows_but_no_erased_row(self):
        view, notes = self.view(erase=None), f"{self.analyst}.notes"
        self.ask(f"CREATE TABLE {notes} (at BIGINT REFERENCES {self.schema_of(view)}.people ON DELETE CASCADE)")
        self.ask(f"INSERT INTO {notes} VALUES (0)")
        self.stream.erase(ANN, views=[view])
        self.assertEqual((self.ask(f"TABLE {notes}"), self.ask(f"TABLE {self.retired()}.people")), ([0], []))
        keys = self.ask(f"SELECT confrelid::regclass FROM pg_constraint WHERE conrelid = '{notes}'::regclass")
        self.assertEqual((keys, self.names(view)), ([f"{self.retired()}.people"], ["bob"]))

    def test_a_foreign_key_of_another_role_stops_no_read_but_fails_erasures_until_it_is_gone(self):
        self.ask(f'GRANT CREATE ON DATABASE "{self.admin.info.dbname}" TO {self.analyst}')
        pool, close = new_pool(False, {"options": f"-c role={self.analyst}"})
        self.addCleanup(close)
        with patch.object(self, "pool", lambda: pool):
            view = self.view(erase=None)
        self.ask(f"CREATE TABLE {self.analyst}.notes (at BIGINT REFERENCES {self.schema_of(view)}.people)")
        error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[view])
        self.assertIn("notes_at_fkey", str(error))
        self.assertEqual(self.names(view), ["bob"])
        self.ask(f"DROP TABLE {self.analyst}.notes")
        self.stream.erase(ANN, views=[view])
        self.assertEqual(self.ask(f"SELECT to_regnamespace('{self.retired()}')"), [None])
