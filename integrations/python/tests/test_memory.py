"""Compares the store in memory with Leat call by call."""

from dataclasses import replace
from random import Random

from support import ClientCase

from leat_events import Condition, Cursor, Event, LeatError, MemoryStore

TYPES = ["a", "b", "c"]
TAGS = ["x", "y", "z"]
DATA = [None, 1, {"k": [1.5, "ü"]}, b"", b"\xff", b"[1]", b" 1", b"null", b"NaN"]


def outcome(stream, seed, tail):
    """Makes the call of the seed. Its result has no times and no history, as those differ between stores."""
    random = Random(seed)
    some = lambda names: random.sample(names, random.randint(0, 2))
    query = [{"types": some(TYPES), "tags": some(TAGS)} for _ in range(random.randint(1, 2))]
    cursor = Cursor(random.choice([None, random.randint(max(0, tail - 8), tail)]), None)
    try:
        match random.choices(["append", "read", "erase"], [8, 11, 1])[0]:
            case "append":
                ids = [f"{seed}.{n}" for n in range(random.randint(1, 3))]
                events = [Event(random.choice(TYPES), some(TAGS), random.choice(DATA), id=one) for one in ids]
                condition = random.choice([None, Condition(query, cursor)])
                appends = [stream.append(events, condition) for _ in range(random.randint(1, 2))]
                return [vars(appended) for appended in appends]
            case "read":
                before = random.choice([None, random.randint(0, tail + 1)])
                batch = stream.read(
                    query,
                    after=cursor,
                    before=before,
                    limit=random.choice([None, 1, 3]),
                    backwards=random.random() < 0.5,
                )
                return [replace(event, timestamp=0) for event in batch.events], batch.cursor.position
            case "erase":
                return stream.erase(query, dry_run=random.random() < 0.5)
    except LeatError as error:
        return error.status, error.code, error.position


class Comparison(ClientCase):
    def test_random_calls_have_the_same_outcomes(self):
        leat = self.new_stream(erased="deliver")
        memory = self.new_stream(MemoryStore(), erased="deliver")
        memory.set_up()
        for seed in range(300):
            tail = len(memory.read().events)
            self.assertEqual(outcome(memory, seed, tail), outcome(leat, seed, tail), f"seed {seed}")

    def test_both_stores_take_minus_one_for_the_position_before_the_first_event(self) -> None:
        memory = self.new_stream(MemoryStore())
        memory.set_up()
        start = Cursor(-1, None)
        everything = [{"types": ["a"]}]
        for stream in (self.new_stream(), memory):
            self.assertEqual(stream.read(after=start).cursor.position, -1)
            self.assertIsNone(stream.read().cursor.position)
            stream.append([Event("a")], Condition(everything, start))
            self.assertEqual([event.position for event in stream.read(after=start).events], [0])
