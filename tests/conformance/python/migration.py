"""Follows docs/events/migrate.md, and reads the imported events with the packages in `integrations`.

It runs inside `pg_virtualenv`, which provides an empty database. NODE_PACKAGES names the installed
tests/conformance/migration.
"""

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import unittest
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch
from uuid import UUID, uuid4

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event
from eventsourcing.persistence import IntegrityError
from manual import LEAT, ROOT, InEmptyFolder, block, exported, run

AWKWARD_TEXT = 'é \\ " \n' * 20

# Marten needs .NET, so these are the columns of its table, with a tombstone after each failed save.
MARTEN_TABLE = r"""
CREATE TABLE mt_events (
    seq_id bigint PRIMARY KEY, stream_id varchar, version bigint NOT NULL, type varchar(500) NOT NULL,
    data jsonb NOT NULL, is_archived bool DEFAULT false, id uuid NOT NULL DEFAULT gen_random_uuid(),
    timestamp timestamptz NOT NULL DEFAULT '2026-03-01 09:30:00.123456+00',
    tenant_id varchar DEFAULT '*DEFAULT*', mt_dotnet_type varchar);
INSERT INTO mt_events VALUES
    (9, 'order', 2, 'paid', '{"n": 9007199254740993}', false),
    (1, 'order', 1, 'placed', '{"text": "é\\ \"\n"}', false),
    (2, 'mt_tombstone', 2, 'tombstone', '{}', false),
    (3, 'archived', 1, 'placed', '{}', true),
    (4, 'payment', 1, 'received', '{}', false),
    (5, 'mt_tombstone', 5, 'tombstone', '{}', false);
"""


class Account(Aggregate):
    def __init__(self) -> None:
        self.notes: list[str] = []

    @event("Noted")
    def note(self, text: str) -> None:
        self.notes.append(text)


class Bank(Application[UUID]):
    pass


class FromPostgres(InEmptyFolder):
    def dump(self, other_table: str = "") -> None:
        command = block("events/migrate.md", "sh", "psql")
        if other_table:
            command = command[: command.index("SELECT")] + block("events/migrate.md", "sql", other_table) + "END\n"
        run("env", "PGTZ=Asia/Kolkata", "sh", "-ec", command)

    def import_dump(self, *arguments: str) -> None:
        self.assertNotIn("warning", run(LEAT, "import", *arguments, "--input", "events.jsonl"))

    def serve(self) -> str:
        command = [LEAT, "serve", "--listen", "127.0.0.1:0"]
        server = self.enterContext(
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        )
        self.addCleanup(server.kill)
        addresses = (re.search(r"http://127\.0\.0\.1:\d+", line) for line in server.stdout or [])
        return next(address[0] for address in addresses if address)

    def test_marten_gives_its_events_without_tombstones_and_archived_streams(self) -> None:
        run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", given=MARTEN_TABLE)
        self.dump()
        self.import_dump("many-streams")
        self.import_dump("one-stream", "events", "--stream-tag", "stream:")
        for basin, positions in [("many-streams", [0, 0, 1]), ("one-stream", [0, 1, 2])]:
            events = exported(basin, "--ordered")
            self.assertEqual([each["data"] for each in events], [{"text": 'é\\ "\n'}, {}, {"n": 9007199254740993}])
            self.assertEqual([each["position"] for each in events], positions)
            self.assertEqual(events[0]["timestamp"], 1_772_357_400_123)

    def test_an_event_that_marten_skips_keeps_its_place_under_another_type(self) -> None:
        skip = "ALTER TABLE mt_events ADD is_skipped bool; UPDATE mt_events SET is_skipped = seq_id = 1;"
        run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", given="DROP TABLE IF EXISTS mt_events;" + MARTEN_TABLE + skip)
        self.addCleanup(run, "psql", "-Xq", given="DROP TABLE mt_events;")
        self.dump()
        self.import_dump("with-skipped")
        events = [(each["position"], each["type"]) for each in exported("with-skipped", "order")]
        self.assertEqual(events, [(0, "skipped:placed"), (1, "paid")])

    def test_emmett_reads_the_same_events_and_continues_their_streams(self) -> None:
        packages = Path(os.environ["NODE_PACKAGES"])
        Path("node_modules").symlink_to(packages / "node_modules")
        shutil.copy(packages / "emmett.mjs", ".")
        unneeded = shutil.ignore_patterns("node_modules", "dist", "tests")
        shutil.copytree(ROOT / "integrations/emmett", "emmett", ignore=unneeded)
        run("node_modules/.bin/tsc", "--project", "emmett", "--noCheck", "--types", "")

        # The result follows the log of Emmett.
        written = json.loads(run("node", "emmett.mjs", "write").splitlines()[-1])
        self.dump("emt_messages")
        self.import_dump("emmett-carts")
        read = json.loads(run("node", "emmett.mjs", "read", self.serve()).splitlines()[-1])
        self.assertEqual([len(events) for events in written.values()], [3, 1])
        self.assertEqual(read["streams"], written)
        self.assertEqual(read["consumed"], ["Opened", "Added", "Opened", "Added", "Closed", "New"])

    def test_eventsourcing_reads_the_same_aggregates_and_continues_them(self) -> None:
        names = {"DBNAME": "PGDATABASE", "HOST": "PGHOST", "PORT": "PGPORT", "USER": "PGUSER", "PASSWORD": "PGPASSWORD"}
        settings = {f"POSTGRES_{name}": os.environ[variable] for name, variable in names.items()}
        with Bank({"PERSISTENCE_MODULE": "eventsourcing.postgres", **settings}) as old:
            accounts = [Account(), Account()]
            for account in accounts * 2:
                account.note(AWKWARD_TEXT)
                old.save(account)
            notifications = old.recorder.select_notifications(1, 100)
        self.dump("bank_events")
        self.import_dump("python-bank")

        packages = [str(ROOT / "integrations/python"), str(ROOT / "integrations/eventsourcing")]
        self.enterContext(patch.object(sys, "path", [*sys.path, *packages]))
        place = {"LEAT_URL": self.serve(), "LEAT_BASIN": "python-bank"}
        with Bank({"PERSISTENCE_MODULE": "leat_eventsourcing.events", **place}) as new:
            self.assertEqual((len(notifications), new.recorder.select_notifications(1, 100)), (6, notifications))
            self.assertEqual([new.repository.get(account.id) for account in accounts], accounts)
            outdated: Account = new.repository.get(accounts[0].id, version=2)
            outdated.note("conflicts")
            self.assertRaises(IntegrityError, new.save, outdated)
            accounts[0].note("continues")
            new.save(accounts[0])
            self.assertEqual(new.repository.get(accounts[0].id), accounts[0])


class NotFoundError(Exception):
    pass


class StreamIsDeletedError(Exception):
    pass


@dataclass
class Recorded:
    stream_name: str
    stream_position: int
    type: str = "noted"
    data: bytes = b"{}"
    metadata: bytes = b""
    id: UUID = field(default_factory=uuid4)
    recorded_at: datetime = datetime(2026, 3, 1, tzinfo=UTC)


class Kurrent:
    """Stands in for the client of KurrentDB.

    As there, `$all` has events that a read of their stream does not return.
    """

    def __init__(self, _uri: str) -> None:
        names = ["kept", "soft-deleted", "hard-deleted", "expired", "truncated", "$system"]
        self.events = [Recorded(name, position) for position in range(3) for name in names]

    def read_all(self, *, filter_exclude: list[str]) -> list[Recorded]:
        return [each for each in self.events if not re.fullmatch("|".join(filter_exclude), each.type)]

    def get_stream(self, name: str, *, limit: int) -> list[Recorded]:
        if name == "soft-deleted":
            raise NotFoundError
        if name == "hard-deleted":
            raise StreamIsDeletedError
        first = {"kept": 0, "truncated": 2, "expired": 3}[name]
        return [each for each in self.events if each.stream_name == name and each.stream_position >= first][:limit]


class FromKurrent(InEmptyFolder):
    def test_deleted_and_truncated_events_do_not_come_back(self) -> None:
        modules = {
            "kurrentdbclient": SimpleNamespace(KurrentDBClient=Kurrent),
            "kurrentdbclient.exceptions": SimpleNamespace(
                NotFoundError=NotFoundError, StreamIsDeletedError=StreamIsDeletedError
            ),
        }
        Path("program.py").write_text(block("events/migrate.md", "python", "KurrentDBClient"))
        with patch.dict(sys.modules, modules):
            runpy.run_path("program.py")
        run(LEAT, "import", "from-kurrent", "--input", "events.jsonl")
        places = [(each["stream"], each["position"]) for each in exported("from-kurrent")]
        self.assertEqual(places, [("kept", 0), ("kept", 1), ("kept", 2), ("truncated", 2)])


if __name__ == "__main__":
    unittest.main()
