"""Erasures that name views, in a basin with a stream for each aggregate."""

from typing import Any
from unittest.mock import patch
from uuid import uuid4

from places import ViewCase, blocking_pool, forget, in_places, join, joined, rows
from support import OnLoop, call, needs_leat, recorded_warnings

from leat_events import EventStream, LeatError, StoredEvent
from leat_events.views.copy_slots import Slots

# Fewer events would not be worth a copy.
NAMES = [f"person {number}" for number in range(12)]
FIRST = [{"tags": ["name:0"]}]
SECOND = [{"tags": ["name:1"]}]


@in_places("temporary", "folder", "postgres")
class Aggregates(ViewCase):
    def setUp(self) -> None:
        super().setUp()
        self.basin += "-feed"
        self.feed = self.new_feed()
        self.feed.set_up()
        self.feed.for_stream("parcel").append(joined(*NAMES))
        self.applied: list[int] = []
        self.erased: list[int] = []

        def apply(db: Any, event: StoredEvent[Any]) -> None:
            self.applied.append(event.position)
            join(db, event)

        def erase(db: Any, event: StoredEvent[Any]) -> None:
            self.erased.append(event.position)
            forget(db, event)

        self.people = self.view(f"v{uuid4().hex[:8]}", apply=apply, erase=erase, hash_code=False)
        self.warnings = self.enterContext(recorded_warnings())

    def new_feed(self, **options: Any) -> EventStream | OnLoop:
        """Each client stands for a process."""
        return self.new_stream(name="$all", **options)

    def new_aggregate(self, name: str, **options: Any) -> EventStream | OnLoop:
        return self.enterContext(self.new_feed(**options).for_stream(name))

    def places(self) -> set[object]:
        """The schemas of the view, or all files of SQLite."""
        if self.place != "postgres":
            return set(self.folder.rglob("*.sqlite"))
        with blocking_pool().connection() as db:
            return set(rows(db, f"SELECT nspname FROM pg_namespace WHERE strpos(nspname, '{self.people.name}') > 0"))

    def test_an_erasure_updates_the_view_of_the_feed_and_does_not_build_it_for_the_aggregate(self) -> None:
        self.names(self.people, self.feed)
        places = self.places()
        parcel = self.feed.for_stream("parcel")
        parcel.erase(FIRST, views=[self.people], dry_run=True)
        self.assertEqual(self.warnings, [])
        for query in (FIRST, SECOND):
            parcel.erase(query, views=[self.people])
        self.assertEqual(self.places(), places)
        self.assertEqual((len(self.erased), self.warnings), (2, []))
        # A new process builds nothing.
        self.assertEqual(self.names(self.people, self.new_feed()), NAMES[2:])
        self.assertEqual(len(self.applied), len(NAMES))

    def test_an_erasure_builds_no_view_that_the_aggregate_and_the_feed_lack_and_warns(self) -> None:
        for query in (FIRST, SECOND):
            self.feed.for_stream("parcel").erase(query, views=[self.people])
        [warning] = self.warnings
        self.assertRegex(warning, "neither tables nor a copy for the stream 'parcel'.*select on the feed before")
        self.assertEqual((self.places(), self.applied), (set(), []))

    def test_an_erasure_reaches_the_view_of_the_aggregate_also_in_a_new_process(self) -> None:
        parcel = self.new_aggregate("parcel")
        self.names(self.people, parcel)
        parcel.erase(FIRST, views=[self.people])
        self.new_aggregate("parcel").erase(SECOND, views=[self.people])
        self.assertEqual(self.erased, [0, 1])
        self.assertEqual(self.names(self.people, self.new_aggregate("parcel")), NAMES[2:])
        self.assertEqual((len(self.applied), self.warnings), (len(NAMES), []))

    def test_an_erasure_succeeds_and_builds_nothing_if_the_search_for_a_copy_fails(self) -> None:
        with patch.object(Slots, "roots", side_effect=LeatError("no answer")):
            self.assertEqual(self.new_aggregate("parcel").erase(FIRST, views=[self.people]).events, 1)
        self.assertEqual((self.places(), self.applied, len(self.warnings)), (set(), [], 1))

    @needs_leat
    def test_an_erasure_finds_the_tables_of_a_token_with_a_prefix(self) -> None:
        scope = {
            "basins": {"exact": self.basin},
            "streams": {"prefix": "shop/"},
            "ops": ["read", "append"],
            "erase": True,
        }
        token = call("POST", "access-tokens", {"id": self.basin, "auto_prefix_streams": True, "scope": scope})
        tenant = {"token": token["access_token"]}
        for name in ("shop/parcel", "shop/letter"):
            self.feed.for_stream(name).append(joined(*NAMES))

        self.names(self.people, self.new_aggregate("letter", **tenant))
        self.new_aggregate("letter", **tenant).erase(FIRST, views=[self.people])
        self.assertEqual((self.erased, self.warnings), ([0], []))
        # The tables for the plain name belong to another stream.
        self.names(self.people, self.new_aggregate("parcel"))
        places = self.places()
        self.new_aggregate("parcel", **tenant).erase(FIRST, views=[self.people])
        self.assertEqual((self.places(), len(self.warnings)), (places, 1))
