"""An erasure that names a view also reaches the tables of its other versions."""

import sqlite3
from contextlib import closing
from typing import Any
from unittest.mock import patch

from places import ViewCase, blocking_pool, bytes_in, in_places, joined, rows
from psycopg_pool import ConnectionPool
from support import call, needs_leat, recorded_warnings

from leat_events import LeatError
from leat_events.sqlite import View
from leat_events.views.pages import Pages
from leat_events.views.tables import Checkpoint

ANN = [{"tags": ["name:0"]}]
LONG_NAME = "people of the tenant with the number"


class VersionsCase(ViewCase):
    def setUp(self) -> None:
        super().setUp()
        self.stream.append(joined("Ann Example", "Bob"))

    def deploy(self, view: View[Any], stream: Any = None) -> dict[str, str]:
        """Builds a view in a process of its own, and returns the place of its tables."""
        stream = stream or self.new_stream()
        self.names(view, stream)
        return dict(stream.view_status(view).place)

    def deploy_without_owner(self, view: View[Any]) -> dict[str, str]:
        with patch("leat_events.views.tables.new_checkpoint", lambda _: Checkpoint("0123456789abcdef01234567")):
            return self.deploy(view)

    def has_ann(self, place: dict[str, str]) -> bool:
        if "file" in place:
            return any(
                b"Ann Example" in file.read_bytes() for file in self.folder.rglob("*") if place["file"] in str(file)
            )
        with blocking_pool().connection() as db:
            [(table,)] = rows(db, f"SELECT to_regclass('{place['schema']}.people')::text")
            return table is not None and bool(rows(db, f"SELECT 1 FROM {table} WHERE name = 'Ann Example'"))


@in_places("folder", "postgres", is_about_driver=True)
class Versions(VersionsCase):
    def test_an_erasure_drops_all_other_versions_but_not_in_a_dry_run(self) -> None:
        current = self.view(version=2)
        places = [
            self.deploy(self.view(version=1)),
            self.deploy(self.view(version="Release A/7")),
            self.deploy(self.view(version=2, bad_events="set-aside")),
            self.deploy(current, self.new_stream(code_version="earlier")),
            self.deploy(current, self.stream),
        ]
        self.stream.erase(ANN, views=[current], dry_run=True)
        self.assertEqual(list(map(self.has_ann, places)), [True] * 5)
        self.stream.erase(ANN, views=[current])
        self.assertEqual(list(map(self.has_ann, places)), [False] * 5)
        self.assertEqual(self.counts(current), (2, 1))

    def test_a_process_that_still_runs_a_dropped_version_builds_it_again(self) -> None:
        former, view = self.new_stream(), self.view(version=1)
        self.deploy(view, former)
        self.stream.erase(ANN, views=[self.view(version=2)])
        self.assertEqual(self.names(view, former, max_age=3_600), ["Bob"])
        self.assertEqual(self.counts(view, former), (1, 1))

    def test_the_named_versions_keep_their_tables(self) -> None:
        views = [self.view(version=1), self.view(version=2)]
        for view in views:
            self.deploy(view, self.stream)
        self.stream.erase(ANN, views=views)
        self.assertEqual([self.counts(view) for view in views], [(2, 1), (2, 1)])

    def test_other_streams_and_views_whose_names_begin_alike_keep_their_tables(self) -> None:
        other = self.new_stream(name="other")
        other.set_up()
        other.append(joined("Ann Example"))
        names = ["people_1", "people by day", "People", f"{LONG_NAME} 2"]
        places = [self.deploy(self.view(name)) for name in names]
        places += [self.deploy_without_owner(self.view(name, version=3)) for name in names]
        places.append(self.deploy(self.view(), other))
        self.stream.erase(ANN, views=[self.view(version=2), self.view(f"{LONG_NAME} 1")])
        self.assertEqual(list(map(self.has_ann, places)), [True] * 9)

    def test_tables_without_an_owner_are_found_by_their_name(self) -> None:
        versions = [("people", 1), ("people", "v1"), ("people", "1.2"), ("people", "2027-01-05"), (LONG_NAME, 7)]
        places = [self.deploy_without_owner(self.view(name, version=version)) for name, version in versions]
        self.stream.erase(ANN, views=[self.view(version=2), self.view(LONG_NAME, version=8)])
        self.assertEqual(list(map(self.has_ann, places)), [False] * 5)

    def test_a_view_whose_own_tables_miss_the_erasure_fails_the_call_after_the_other_views(self) -> None:
        views = [self.view(), self.view("others")]
        place = self.deploy(views[0], self.stream)
        former = self.deploy(self.view("others", version=0))
        with patch.object(Pages, "after", side_effect=LeatError("no answer")), recorded_warnings() as warnings:
            error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=views)
        self.assertRegex(str(error), "events are erased, but the view 'people' may still .*no answer. Call erase again")
        self.assertEqual((self.has_ann(place), self.has_ann(former)), (True, False))
        self.assertRegex(*warnings, "the view 'others' is left to its next read")
        self.stream.erase(ANN, views=views)
        self.assertFalse(self.has_ann(place))

    def test_a_stopped_view_whose_tables_have_the_erasure_only_warns(self) -> None:
        view = self.view()
        place = self.deploy(view, self.stream)
        self.stream.append(joined("poison", tag="other"))
        with recorded_warnings() as warnings:
            self.stream.erase(ANN, views=[view])
        self.assertRegex(*warnings, "left to its next read.*poison")
        self.assertFalse(self.has_ann(place))

    def test_tables_without_an_owner_whose_name_proves_nothing_are_named_in_a_warning(self) -> None:
        unknown = self.deploy_without_owner(self.view(version="Release A/7"))
        self.deploy_without_owner(self.view("people-by-day"))
        with recorded_warnings() as warnings:
            self.stream.erase(ANN, views=[self.view(version=2)])
        [warning], [place] = warnings, unknown.values()
        self.assertIn(f"{place}, and erase cannot tell for which view", warning)
        self.assertTrue(self.has_ann(unknown))

    def test_an_erasure_in_an_aggregate_reaches_all_versions_for_it_and_for_the_feed(self) -> None:
        self.basin += "-feed"
        feed, named = self.new_stream(name="$all"), [self.view(version=2), self.view(version=3)]
        feed.set_up()
        parcel = feed.for_stream("parcel")
        parcel.append(joined("Ann Example", "Bob"))
        places = [self.deploy(view, feed) for view in [self.view(version=1), *named]]
        places += [self.deploy(view, parcel) for view in [self.view(version=1), named[0]]]
        with recorded_warnings() as warnings:
            parcel.erase(ANN, views=named)
        self.assertEqual((list(map(self.has_ann, places)), warnings), ([False] * 5, []))
        self.assertEqual([self.counts(view, feed) for view in named], [(2, 1), (2, 1)])

    @needs_leat
    def test_the_erasure_of_a_tenant_drops_only_its_own_tables(self) -> None:
        tenants = {}
        for name in ("one", "two"):
            streams = {"prefix": f"{name}/"}
            scope = {"basins": {"exact": self.basin}, "streams": streams, "ops": ["read", "append"], "erase": True}
            issued = call(
                "POST", "access-tokens", {"id": self.basin + name, "auto_prefix_streams": True, "scope": scope}
            )
            tenants[name] = issued["access_token"]
            stream = self.new_stream(name=f"{name}/shop")
            stream.set_up()
            stream.append(joined("Ann Example"))
        places = [self.deploy(self.view(), self.new_stream(token=token)) for token in tenants.values()]
        places.append(self.deploy(self.view()))
        self.new_stream(token=tenants["one"]).erase(ANN, views=[self.view(version=2)])
        self.assertEqual(list(map(self.has_ann, places)), [False, True, True])


class Files(VersionsCase):
    place = "folder"

    def test_a_reader_of_a_former_file_fails_the_call_and_the_next_one_scrubs_it(self) -> None:
        place = self.deploy(self.view(version="Release A/7"))
        current = self.view(version=2, timeout=0.2)
        with closing(sqlite3.connect(place["file"])) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM people").fetchall()
            error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[current])
            self.assertIn(place["file"], str(error))
            self.assertTrue(self.has_ann(place))
            reader.rollback()
            self.assertEqual(self.stream.erase(ANN, views=[current]).events, 0)
            self.assertNotIn(b"Ann Example", bytes_in(self.folder))


class Schemas(VersionsCase):
    place = "postgres"

    def test_a_former_schema_that_is_locked_fails_the_call(self) -> None:
        place = self.deploy(self.view(version=1))
        current = self.view(version=2, timeout=2)
        with blocking_pool().connection() as backup:
            backup.execute(f"LOCK {place['schema']}.people IN ACCESS SHARE MODE")
            error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[current])
        self.assertIn(place["schema"], str(error))
        self.stream.erase(ANN, views=[current])
        self.assertFalse(self.has_ann(place))

    def test_a_former_schema_of_another_role_fails_the_call(self) -> None:
        place = self.deploy(self.view(version="Release A/7"))
        pool = self.enterContext(ConnectionPool(min_size=2, kwargs={"options": "-c role=pg_monitor"}))
        with patch.object(self, "pool", lambda: pool), recorded_warnings():
            error = self.assert_fails("erasure_incomplete", self.stream.erase, ANN, views=[self.view(version=2)])
        self.assertRegex(str(error), f"{place['schema']}: permission denied")
