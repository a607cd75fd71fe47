"""Several processes on one view, with kills, lost answers, erasures, a restore, and two versions of its code.

A seed chooses the faults, and the system the order of the processes. LEAT_TEST_SEEDS=100-200 runs other seeds.
"""

import multiprocessing
import os
import shutil
import signal
import subprocess
import zlib
from base64 import b64decode
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from unittest import TestCase, skipUnless
from uuid import uuid4

import worker
from places import QUERY, bytes_in, ending_a_hang
from support import TIMEOUT_SECONDS, TOKEN, WAIT_SECONDS

from leat_events import Event, EventStream
from leat_events.events import START
from leat_events.runtime import finish

ROUNDS = 8
CODES = ["first", "first", "first", "second"]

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
        self.workers = [Worker(*settings, code=code, is_async=index % 2 == 1) for index, code in enumerate(CODES)]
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
        self.end = self.stream.append([Event(kind, data=self.new_secret()) for kind in kinds]).last + 1
        if self.random.random() < 0.6:
            self.stream.erase(positions=[self.random.randrange(self.end) for _ in range(self.random.randint(1, 3))])

    def faults(self):
        random = self.random
        faults = {}
        for _ in range(random.randint(0, 2)):
            kinds = [["lose"], ["erase", random.randrange(self.end)], ["append", self.new_secret()]]
            faults["answer", random.randint(1, 3)] = random.choice(kinds)
        if random.random() < 0.2:
            faults[random.choice(["answer", "before commit", "after commit"]), random.randint(1, 2)] = ["kill"]
        return faults

    def read_at_once(self, workers, faults):
        before = self.stream.read(QUERY).events
        for one in workers:
            one.ask(faults())
        answers = [one.answer() for one in workers]
        after = self.stream.read(QUERY).events
        for one, answer in zip(workers, answers, strict=True):
            if isinstance(answer, str):
                self.case.assertRegex(f"{one.code} {answer}", "^second erase_needed")
            elif answer:
                self.check(one.code, *answer, before, after)

    def check(self, code, people, trail, before, after):
        """The tables must be a build of a prefix. An erasure during the call may or may not be in them."""
        count, positions = trail[0], [int(position) for position in trail[1].split()]
        end = max([event.position + 1 for event in before if not event.erased] + [at + 1 for at in positions] + [0])
        prefix = [event for event in after if event.position < end]
        present = dict(people)
        was_erased = {event.position for event in before if event.erased}
        secrets = {event.position: event.data for event in [*after, *before] if not event.erased}
        suffix = "" if code == "first" else "!"
        expected = [
            (event.position, secrets[event.position] + suffix)
            for event in prefix
            if not event.erased or (event.position in present and event.position not in was_erased)
        ]
        self.case.assertEqual(people, expected)
        self.case.assertEqual(count, len(people))
        self.case.assertEqual(positions, [event.position for event in prefix] if code == "first" else list(present))

    def check_that_erased_values_have_left(self):
        for one in self.workers:
            self.read_at_once([one], dict)
        kept = {event.data for event in self.stream.read(QUERY).events}
        content = bytes_in(self.folder) + b"".join(self.saved_copies())
        self.case.assertEqual([one for one in self.secrets if one not in kept and one.encode() in content], [])

    def saved_copies(self):
        for name in {path.stem for path in Path(self.folder).glob("*/*.sqlite")}:
            page = finish(self.stream._core._routes.page(QUERY, START, state=name))
            if "state" in page:
                yield zlib.decompress(b64decode(page["state"]["data"]))


@skipUnless("LEAT_TEST_FOLDER" in os.environ, "a restore needs the store")
class Processes(TestCase):
    def run_seeds(self, place):
        first, _, last = os.environ.get("LEAT_TEST_SEEDS", "1").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            with self.subTest(seed=seed), ending_a_hang(), closing(World(self, place, seed)) as world:
                world.run()

    def test_in_temporary_folders(self):
        self.run_seeds("temporary")

    def test_in_a_named_folder(self):
        self.run_seeds("folder")

    def test_in_postgres(self):
        self.run_seeds("postgres")
