"""Several processes on one view, with kills, lost answers, erasures, a restore, and two versions of its code.

There are also bad events, timeouts, locks, and connections that are cut or silent. Half of those go through PgBouncer.
Copies have several parts. Processes save them at once, and die while they do. Events of waiting pages are erased.
A seed chooses the faults, and the system the order of the processes. LEAT_TEST_SEEDS=100-200 runs other seeds.
"""

import faulthandler
import json
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from unittest import TestCase, skipUnless
from uuid import uuid4

import worker
from network import direct, pooler
from places import QUERY, bytes_in, copy_in_slot
from support import TIMEOUT_SECONDS, TOKEN, WAIT_SECONDS

from leat_events import Event, EventStream

ROUNDS = 8
# The second code needs a blocking process, whose transactions have several events.
CODES = ["first", "first", "second", "first"]
OUTAGES = [(point, kind) for point in ["function", "before commit", "after commit"] for kind in ["cut", "silence"]]

# A process starts as a fork of one that has imported the libraries, but has no thread.
PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(
    ["leat_events.sqlite", "leat_events.postgres", "leat_events.views.registry", "unittest.mock", "urllib.request"]
    + ["httpcore2", "anyio._backends._asyncio"]
)


class Worker:
    def __init__(self, *settings, code, is_async):
        self.code = code
        self._arguments = *settings, code, is_async
        self._start()

    def ask(self, faults):
        self._pipe.send(faults)

    def answer(self):
        """It is `None` if the process was killed, which then starts again."""
        assert self._pipe.poll(WAIT_SECONDS), "a process hangs"
        try:
            return self._pipe.recv()
        except EOFError:
            self._process.join()
            assert self._process.exitcode == -signal.SIGKILL, "a process has failed"
            self._start()
            return None

    def stop(self):
        self._process.kill()
        self._process.join()

    def _start(self):
        self._pipe, other_end = PROCESSES.Pipe()
        self._process = PROCESSES.Process(target=worker.serve, args=[other_end, *self._arguments], daemon=True)
        self._process.start()
        other_end.close()


class World:
    def __init__(self, case, place, seed):
        self.case = case
        self.place = place
        self.random = Random(f"{place} {seed}")
        self.folder = mkdtemp()
        self.basin = f"test-{uuid4().hex[:8]}"
        url = os.environ["LEAT_TEST_FOLDER_URL"]
        self.stream = EventStream(url, self.basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS, erased="deliver")
        self.stream.set_up()
        settings = url, self.basin, self.folder, place
        databases = [direct(), pooler()] if place == "postgres" else [None, None]
        self.workers = [
            Worker(*settings, databases[index // 2], code=code, is_async=index % 2 == 1)
            for index, code in enumerate(CODES)
        ]
        # The id of the shared tables of the first code, by the history of the stream.
        self.builds = {}
        self.secrets = []

    def run(self):
        backup_round, restore_round = sorted(self.random.sample(range(2, ROUNDS - 2), 2))
        for number in range(ROUNDS):
            self.change_stream()
            if number == backup_round:
                self.leat("backup", "--to", f"./{self.basin}")
            if number == restore_round:
                self.leat("restore", "--from", f"./{self.basin}", "--yes")
                self.change_stream()
            self.read_at_once(self.random.sample(self.workers, self.random.randint(2, 4)), self.faults)
            if number % 4 == 3:
                self.check_that_erased_values_have_left()

    def close(self):
        self.stream.close()
        for one in self.workers:
            one.stop()
        shutil.rmtree(self.folder)

    def leat(self, *arguments):
        command = [os.environ["LEAT_BINARY"], *arguments, "--store", "./store", self.basin]
        folder = os.environ["LEAT_TEST_FOLDER"]
        subprocess.run(command, cwd=folder, env={}, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)

    def new_secret(self):
        self.secrets.append(f"secret{len(self.secrets)}x")
        return self.secrets[-1]

    def change_stream(self):
        kinds = self.random.choices(["joined", "other"], [4, 1], k=self.random.randint(1, 9))
        events = [Event(kind, ["bad"] * (self.random.random() < 0.15), self.new_secret()) for kind in kinds]
        self.end = self.stream.append(events).last + 1
        if self.random.random() < 0.6:
            self.stream.erase(positions=[self.random.randrange(self.end) for _ in range(self.random.randint(1, 3))])

    def faults(self):
        random = self.random
        faults = {}
        for _ in range(random.randint(0, 2)):
            secret = self.new_secret()
            kinds = [["lose"], ["erase", random.randrange(self.end)], ["append", self.secrets.index(secret), secret]]
            faults["answer", random.randint(1, 3)] = random.choice(kinds)
        if random.random() < 0.2:
            faults[random.choice(["answer", "before commit", "after commit"]), random.randint(1, 2)] = ["kill"]
        # Of the processes that share tables, usually only one gets to call a function.
        if random.random() < 0.4:
            faults["function", random.randint(1, 3)] = ["time out"]
        if random.random() < 0.4:
            point, kind = random.choice(OUTAGES)
            faults[point, random.randint(1, 2)] = [kind]
        elif random.random() < 0.2:
            faults["lock"] = True
        faults["erase ahead"] = random.random() < 0.3
        if self.place == "temporary":
            erasure = ["erase", random.randrange(self.end)]
            faults["save", random.randint(1, 8)] = random.choice([["kill"], ["lose"], erasure, erasure])
            faults["new client"] = random.random() < 0.3
        return faults

    def read_at_once(self, workers, faults):
        before = self.stream.read(QUERY).events
        plans = [faults() for _ in workers]
        for one, plan in zip(workers, plans, strict=True):
            one.ask(plan)
        answers = [one.answer() for one in workers]
        after = self.stream.read(QUERY).events
        for one, plan, answer in zip(workers, plans, answers, strict=True):
            if isinstance(answer, str):
                has_faults = any(fault not in ("new client", "erase ahead") and fault[0] != "save" for fault in plan)
                if not (has_faults and answer.startswith("outage")):
                    self.case.assertRegex(f"{one.code} {answer}", "^second erase_needed")
            elif answer:
                self.check_build(one.code, answer[0])
                self.check(one.code, *answer[1:], before, after)

    def check_build(self, code, checkpoint):
        """With `erase`, only a restore is a reason for a new build."""
        tables_id, _, history, *_ = json.loads(checkpoint)
        if code == "first" and self.place != "temporary":
            self.case.assertEqual(self.builds.setdefault(history, tables_id), tables_id)

    def check(self, code, people, trail, set_aside, before, after):
        """The tables must be a build of a prefix. An erasure during the call may or may not be in them."""
        count, positions = trail[0], [int(position) for position in trail[1].split()]
        end = max([event.position for event in before if not event.erased] + positions + set_aside + [-1]) + 1
        prefix = [event for event in after if event.position < end]
        present = {*dict(people), *set_aside}
        was_erased = {event.position for event in before if event.erased}
        secrets = {event.position: event.data for event in before if not event.erased}
        # An event that a fault has appended can be erased in the same round, so its tag has the number of its secret.
        secrets |= {event.position: self.secrets[int(event.tags[0])] for event in after[len(before) :]}
        suffix = "" if code == "first" else "!"
        kept = [event.position for event in prefix if not event.erased or event.position in present - was_erased]
        bad = {event.position for event in prefix if "bad" in event.tags}
        self.case.assertEqual(people, [(at, secrets[at] + suffix) for at in kept if at not in bad])
        self.case.assertEqual(set_aside, [at for at in kept if at in bad])
        self.case.assertEqual(count, len(people))
        # `erase` has noted a bad event only if that was erased before `apply` could get it.
        noted = [event.position for event in prefix if event.position not in bad - (set(positions) - set(kept))]
        self.case.assertEqual(positions, noted if code == "first" else list(dict(people)))

    def check_that_erased_values_have_left(self):
        for one in self.workers:
            self.read_at_once([one], dict)
        kept = {event.data for event in self.stream.read(QUERY).events}
        content = bytes_in(self.folder) + b"".join(self.saved_copies())
        self.case.assertEqual([one for one in self.secrets if one not in kept and one.encode() in content], [])

    def saved_copies(self):
        for name in {path.stem.rpartition("-")[2] for path in Path(self.folder).glob("*/*.sqlite")}:
            for slot in range(2):
                yield copy_in_slot(self.stream, QUERY, f"{name}/{slot}") or b""


@skipUnless("LEAT_TEST_FOLDER" in os.environ, "a restore needs the store")
class Processes(TestCase):
    def run_seeds(self, place):
        first, _, last = os.environ.get("LEAT_TEST_SEEDS", "1").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            # The time limit of a test holds for each seed.
            faulthandler.dump_traceback_later(2 * WAIT_SECONDS, exit=True, file=sys.__stderr__)
            with self.subTest(seed=seed), closing(World(self, place, seed)) as world:
                world.run()

    def test_in_temporary_folders(self):
        self.run_seeds("temporary")

    def test_in_a_named_folder(self):
        self.run_seeds("folder")

    def test_in_postgres(self):
        self.run_seeds("postgres")
