"""The client on a server with `--read-only`, whose store another server writes."""

import os
from unittest import skipUnless

from support import TOKEN, LeatCase, call

from leat_events import Event, EventStream, LeatError, Model, StoredEvent
from leat_events.sqlite import view

WRITER_URL = os.environ.get("LEAT_TEST_FOLDER_URL", "")
READER_URL = os.environ.get("LEAT_TEST_READ_ONLY_URL", "")


def count_event(count: int, _event: StoredEvent) -> int:
    return count + 1


COUNT = Model("count", [{"types": ["added"]}], 0, count_event, version=1)
NUMBERS = view(
    "numbers",
    version=1,
    query=[{"types": ["added"]}],
    schema="CREATE TABLE numbers (position INTEGER PRIMARY KEY)",
    apply=lambda db, event: db.execute("INSERT INTO numbers VALUES (?)", [event.position]),
    erase=lambda db, event: db.execute("DELETE FROM numbers WHERE position = ?", [event.position]),
)
ADDED = Event("added", [], 1)


@skipUnless(READER_URL, "it needs the servers that integrations/test starts")
class ReadOnly(LeatCase):
    def open(self, url: str, stream: str = "s") -> EventStream:
        return self.enterContext(EventStream(url, self.basin, stream, token=TOKEN))

    def test_it_is_enough_to_set_up_fold_watch_and_build_views(self) -> None:
        writer, reader = self.open(WRITER_URL), self.open(READER_URL)
        self.assertRaisesRegex(LeatError, "--read-only", reader.set_up)
        writer.set_up()
        reader.set_up()
        # So many that the client tries to save the state, and a copy of the view.
        writer.append([ADDED] * 1_000)
        for count in reader.watch(COUNT):
            if count == 1_001:
                break
            writer.append([ADDED])
        self.assertEqual(reader.select(NUMBERS, lambda db: len(db.execute("SELECT * FROM numbers").fetchall())), 1_001)
        self.assertRaisesRegex(LeatError, "--read-only", reader.append, [ADDED])

    def test_set_up_needs_an_existing_feed_but_no_index(self) -> None:
        feed = self.open(READER_URL, "$all")
        self.assertRaisesRegex(LeatError, "--read-only", feed.set_up)
        self.open(WRITER_URL).set_up()
        call("PUT", f"basins/{self.basin}/feed", {"history": True}, WRITER_URL)
        with self.assertLogs("leat_events", "WARNING"):
            feed.set_up()

    def test_a_feed_that_may_lack_changes_warns_once(self) -> None:
        writer, feed = self.open(WRITER_URL), self.open(READER_URL, "$all")
        writer.set_up()
        call("PUT", f"basins/{self.basin}/feed", {"history": True}, WRITER_URL)
        writer.append([ADDED])
        self.assertEqual(self.open(WRITER_URL, "$all").state(COUNT), 1)
        with self.assertNoLogs("leat_events", "WARNING"):
            self.assertEqual(feed.state(COUNT), 1)

        writer.append([ADDED])
        with self.assertLogs("leat_events", "WARNING") as logs:
            self.assertEqual([feed.state(COUNT), feed.state(COUNT)], [1, 1])
        self.assertEqual(["may lack the newest changes" in line for line in logs.output], [True])
