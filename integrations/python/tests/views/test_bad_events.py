"""Events that a view sets aside, its status, and declared types."""

import logging
from dataclasses import dataclass
from unittest.mock import Mock, patch

from places import SCHEMA, ViewCase, in_databases, join, joined, rows
from support import InMemory, call, methods, recorded_requests

from leat_events import BadEventError, Event, StoredEvent, event_type
from leat_events.sqlite import Failure, SetAside, SetAsideEvent

NOTES = f"{SCHEMA}; CREATE TABLE notes (at BIGINT REFERENCES people DEFERRABLE INITIALLY DEFERRED)"


def join_with_note(db, event):
    name = event.data.pop()
    db.execute("UPDATE counts SET applied = applied + 1")
    db.execute(f"INSERT INTO notes VALUES ({event.position})")
    if name != "nobody":
        db.execute(f"INSERT INTO people VALUES ({event.position}, '{name}')")


class BadCase(ViewCase):
    def set_aside(self, view, stream=None):
        return [event.position for event in (stream or self.stream).view_status(view).set_aside.events]


@in_databases
class SettingAside(InMemory, BadCase):
    def test_nothing_of_such_an_event_reaches_the_tables_and_a_new_version_tries_it_again(self):
        view = self.view(bad_events="set-aside")
        self.stream.append(joined("poison", "ann", "nul\0", "poison", "bob", "poison"))
        with self.assertLogs("leat_events", logging.WARNING) as log, recorded_requests() as requests:
            self.assertEqual((self.names(view), self.counts(view)), (["ann", "bob"], (2, 0)))
        self.assertRegex(*log.output, "position 0 aside, because apply has failed with KeyError. view_status")
        self.assertEqual(methods(requests), ["GET"] * 3)
        events = [SetAsideEvent(position, "joined") for position in [0, 2, 3, 5]]
        self.assertEqual(self.stream.view_status(view).set_aside, SetAside(4, events))
        self.assertEqual(self.assert_fails("view_stopped", self.names, self.view(), self.new_stream()).position, 0)
        corrected = self.view(version=2, bad_events="set-aside", apply=lambda db, _: None)
        self.names(corrected)
        self.assertEqual(self.set_aside(corrected), [])

    def test_the_status_names_the_failure_of_a_stopped_view_until_any_process_gets_past_it(self):
        view, other = self.view(), self.new_stream()
        self.stream.append(joined("ann", "poison"))
        stop = Failure(str(self.assert_fails("view_stopped", self.names, view)), "view_stopped", 1)
        self.assertEqual([stream.view_status(view).failure for stream in [self.stream, other]], [stop, None])
        with self.change_pages(Mock(side_effect=OSError)):
            for stream in [self.stream, other]:
                self.assertRaises(OSError, self.names, view, stream)
        self.assertEqual([stream.view_status(view).failure for stream in [self.stream, other]], [stop, None])
        self.stream.erase(positions=[1])
        self.names(view, other)
        self.assertIsNone(self.stream.view_status(view).failure)

    def test_the_status_names_a_schema_that_fails(self):
        view = self.view(schema="CREATE TABLES")
        self.assertRaises(ValueError, self.names, view)
        self.assertRegex(self.stream.view_status(view).failure.message, "schema .* has failed")

    def test_its_erasure_calls_no_erase_and_starts_no_build(self):
        self.stream.append(joined("ann", "poison"))
        views = [self.view(bad_events="set-aside"), self.view("sums", bad_events="set-aside", erase=None)]
        with self.assertLogs("leat_events"):
            self.assertEqual(*map(self.names, views))
        self.stream.erase(positions=[1])
        with recorded_requests() as requests:
            self.assertEqual([self.counts(view) for view in views], [(1, 0)] * 2)
        self.assertTrue(all("since=" in sent.target for sent in requests))
        self.assertEqual([self.set_aside(view) for view in views], [[], []])

    def test_bad_event_error_sets_its_event_aside_in_any_view_but_not_from_erase(self):
        def refuse(db, event):
            join(db, event)
            if event.data != "ann":
                raise BadEventError

        view = self.view(apply=refuse, erase=refuse)
        self.stream.append(joined("bob", "ann"))
        with self.assertLogs("leat_events"):
            self.assertEqual((self.names(view), self.set_aside(view)), (["ann"], [0]))
        self.stream.erase(positions=[1])
        for _ in range(2):
            self.assert_fails("view_stopped", self.names, view)

    def test_a_broken_rule_stops_a_view_that_sets_events_aside(self):
        self.stream.append(joined("ann"))
        mistakes = [lambda db, _: db.commit(), lambda db, _: db.execute("COMMIT"), lambda *_: self.stream.append([])]
        for number, apply in enumerate(mistakes):
            self.assert_fails("view_stopped", self.names, self.view(f"{number}", apply=apply, bad_events="set-aside"))

    def test_a_deferred_constraint_names_the_event_that_has_broken_it(self):
        self.stream.append(joined(*([name] for name in ["a", "b", "c", "nobody", "d", "nobody", "e"])))
        stopping = self.view(schema=NOTES, apply=join_with_note)
        self.assertEqual(self.assert_fails("view_stopped", self.names, stopping).position, 3)
        self.assertEqual(self.stream.view_status(stopping).position, 2)
        view = self.view("lenient", schema=NOTES, apply=join_with_note, bad_events="set-aside")
        with self.assertLogs("leat_events"):
            self.assertEqual((self.names(view), self.counts(view), self.set_aside(view)), ([*"abcde"], (5, 0), [3, 5]))
        self.stream.check_view(view)

    def test_the_status_takes_one_request_and_follows_a_build(self):
        def summary():
            with recorded_requests() as requests:
                status = self.stream.view_status(view)
            self.assertEqual(len(requests), 1)
            return status.position, status.head, status.is_building

        self.small_pages()
        view = self.view()
        self.assertEqual(summary(), (None, None, False))
        self.stream.append([*joined(*"abc"), Event("other")])
        self.assertEqual((summary(), list(self.folder.glob("*/*"))), ((None, 3, True), []))
        self.assertRaises(ZeroDivisionError, self.names, self.view(on_progress=lambda _: 1 / 0))
        self.assertEqual(summary(), (1, 3, True))
        self.names(view)
        self.stream.append(joined("d"))
        self.assertEqual(summary(), (3, 4, False))
        [(kind, place)] = self.stream.view_status(view).place.items()
        files = [str(path) for path in self.folder.glob("*/*.sqlite")]
        places = self.select(view, lambda db: rows(db, "SELECT current_schema()")[0]) if kind == "schema" else files
        self.assertEqual([place], list(places))
        del self.store._basins[self.basin]
        self.stream.set_up()
        self.stream.append(joined("e"))
        self.assertEqual(summary(), (None, 0, True))


class Lists(InMemory, BadCase):
    def test_the_status_counts_all_events_lists_100_and_survives_a_copy(self):
        view = self.view(bad_events="set-aside")
        self.stream.append(joined(*["poison"] * 101))
        with self.assertLogs("leat_events"):
            self.names(view)
        other = self.new_stream()
        with self.assertNoLogs("leat_events"):
            self.names(view, other)
        status = other.view_status(view)
        self.assertEqual((status.set_aside.count, status.is_building), (101, False))
        self.assertEqual(self.set_aside(view, other), [*range(100)])

    def test_the_status_does_not_wait_for_a_build(self):
        statuses = []
        view = self.view(apply=lambda *_: statuses.append(self.in_thread(lambda: self.stream.view_status(view))))
        self.stream.append(joined("ann"))
        self.names(view)
        self.assertEqual([(status.position, status.is_building) for status in statuses], [(None, True)])


@dataclass
class Member:
    name: str


def rename(data):
    return {"name": data["called"]}


def shout(data):
    return {"name": data["called"].upper()}


def add_member(db, event):
    assert (event.type, type(event.data), event.metadata) == ("member", Member, {})
    db.execute(f"INSERT INTO people VALUES ({event.position}, '{event.data.name}')")
    db.execute("UPDATE counts SET applied = applied + 1")


def remove_member(db, event):
    assert (event.type, event.data) == ("member", None)
    db.execute(f"DELETE FROM people WHERE at = {event.position}")
    db.execute("UPDATE counts SET applied = (SELECT count(*) FROM people)")


def members(**options):
    options = {"version": 2, "upcast": {1: rename}, "stored_as": ["entered", "joined"], **options}
    return event_type("member", Member, **options)


def of_version(version, name):
    return Event("entered", data={"name": name}, metadata={"client-event-version": str(version)})


class Declared(InMemory, BadCase):
    place = "folder"

    def setUp(self):
        super().setUp()
        self.stream.append([*joined({"called": "ann"}), of_version(2, "bob")])
        self.declaring = self.new_stream(events=members())

    def members(self, name="people", **options):
        options = {"query": [{"types": ["member"]}], "apply": add_member, "erase": remove_member, **options}
        return self.view(name, **options)

    def test_the_functions_get_the_name_and_version_of_the_code_from_a_client_or_a_query(self):
        readers = [(self.members(), self.declaring), (self.members("typed", query=members().query()), self.stream)]
        for expected in [["ann", "bob"], ["bob"]]:
            for view, stream in readers:
                self.assertEqual(self.names(view, stream), expected)
                stream.check_view(view)
            self.stream.erase(positions=[0])

    def test_an_annotation_with_a_class_that_apply_would_not_get_is_reported(self):
        def apply(db, event: StoredEvent[Member]):
            pass

        with self.assertLogs("leat_events", logging.WARNING) as log:
            self.names(self.view(apply=apply))
        self.assertRegex(*log.output, "apply of the view 'people'.*Member")

    def test_a_copy_is_saved_for_all_stored_names(self):
        self.place = "temporary"
        self.stream.append([of_version(2, "eve")] * 10)
        with recorded_requests() as requests:
            self.names(self.members(), self.declaring)
        self.assertEqual(requests[-1].body["query"], [{"types": ["entered", "joined"]}])

    def test_names_and_versions_always_give_other_tables_and_code_does_unless_the_hash_is_off(self):
        def place(events, **options):
            return self.new_stream(events=events).view_status(self.members(query=[], **options)).place

        unknown = event_type("other", Member, version=3)
        for hash_code in [True, False]:
            usual = place(members(), hash_code=hash_code)
            self.assertEqual(place(members(), hash_code=hash_code), usual)
            for other in [members(version=1, upcast={}), members(stored_as=["entered"]), unknown]:
                self.assertNotEqual(place(other, hash_code=hash_code), usual)
            self.assertEqual(place(members(upcast={1: shout}), hash_code=hash_code) != usual, hash_code)
            self.assertEqual(place(members(), hash_code=hash_code, apply=join) != usual, hash_code)
            self.assertNotEqual(place(members(), hash_code=hash_code, schema=NOTES), usual)

    def test_an_unknown_version_fails_reads_drops_nothing_and_lets_erasures_in(self):
        view = self.members(bad_events="set-aside")
        self.stream.append([of_version(3, "eve")])
        self.assertEqual(self.assert_fails("unknown_version", self.names, view, self.declaring).position, 2)
        self.assertRegex(self.stored_names(view, self.declaring), "ann.*bob")
        self.stream.erase(positions=[0])
        self.assert_fails("unknown_version", self.names, view, self.declaring)
        self.assertRegex(self.stored_names(view, self.declaring), "^[^a]*bob")
        self.assertEqual(self.set_aside(view, self.declaring), [])

    def test_a_follower_outlasts_an_unknown_version_with_growing_pauses(self):
        pauses = []

        async def pause(seconds):
            pauses.extend([seconds] * (seconds >= 1))
            if len(pauses) == 6:
                self.stream.erase(positions=[2])

        self.stream.append([of_version(3, "eve"), *joined("no object")])
        with patch.object(self.declaring._core._routes.api, "pause", pause), self.assertLogs("leat_events"):
            self.assert_fails("bad_event", self.declaring.follow_view, self.members())
        self.assertEqual(pauses, [1, 2, 4, 8, 16, 16])

    def test_an_error_that_apply_has_wrapped_counts_like_the_error_itself(self):
        def wrapping(apply, kind):
            def call(db, event):
                try:
                    apply(db, event)
                except Exception as error:
                    raise kind from error

            return self.view(apply.__name__, query=[], apply=call)

        def decode(db, event):
            members().decode(event)

        def append(db, event):
            self.stream.append([])

        def refuse(db, event):
            raise BadEventError

        self.stream.append([of_version(3, "eve")])
        self.assertEqual(self.assert_fails("unknown_version", self.names, wrapping(decode, BadEventError)).position, 2)
        self.assertEqual(self.assert_fails("view_stopped", self.names, wrapping(append, BadEventError)).position, 0)
        with self.assertLogs("leat_events"):
            self.assertEqual(self.names(wrapping(refuse, RuntimeError)), [])

    def test_a_passing_error_of_an_upcaster_sets_nothing_aside_and_ends_no_follower(self):
        errors = [OSError()]

        def look_up(data):
            if errors:
                raise errors.pop()
            return rename(data)

        stream = self.new_stream(events=members(upcast={1: look_up}))
        view = self.members(bad_events="set-aside", on_progress=lambda _: 1 / 0)
        with patch("leat_events.views.registry.OUTAGE_PAUSE_SECONDS", 0), self.assertLogs("leat_events"):
            self.assertRaises(ZeroDivisionError, stream.follow_view, view)
        self.assertEqual(self.names(view, stream), ["ann", "bob"])

    def test_an_event_that_does_not_fit_fails_reads_or_is_set_aside_under_its_name_in_the_code(self):
        self.stream.append([*joined({}), of_version(2, "eve")])
        self.assertEqual(self.assert_fails("bad_event", self.names, self.members(), self.declaring).position, 2)
        view = self.members("lenient", bad_events="set-aside")
        with self.assertLogs("leat_events"):
            self.assertEqual(self.names(view, self.declaring), ["ann", "bob", "eve"])
        self.assertEqual(self.declaring.view_status(view).set_aside.events, [SetAsideEvent(2, "member")])


class Feeds(BadCase):
    def test_a_reference_has_its_type_and_tags_and_refuses_to_show_data(self):
        call("PUT", f"basins/{self.basin}/feed", {"bodies": False, "history": False})
        call("PUT", f"streams/$all/index?basin={self.basin}")
        self.stream.append(joined("ann"))
        feed = self.new_stream(name="$all")
        self.assertIn("only a reference", str(self.assert_fails("view_stopped", self.names, self.view(), feed)))
        insert = "INSERT INTO people VALUES (0, '{0.type} {0.tags[0]}')"
        for name, query in [("plain", [{"types": ["joined"]}]), ("typed", event_type("joined", Member).query())]:
            view = self.view(name, query=query, apply=lambda db, event: db.execute(insert.format(event)))
            self.assertEqual(self.names(view, feed), ["joined name:0"])
