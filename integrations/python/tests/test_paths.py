"""The modules in which earlier releases have defined the public classes."""

import pickle
from unittest import TestCase

import leat_events
from leat_events.common.sources import distribution_of

MODULES_OF_0_1_6 = {
    "async_stream": "AsyncEventStream",
    "deliveries": "Delivery Gap",
    "errors": "LeatError UnknownOutcomeError unknown_outcome",
    "event_types": "DeclaredQuery EventTypes event_type",
    "events": "Appended Batch Condition Cursor Erasure Event Link Query QueryItem StoredEvent TypedQuery",
    "memory.store": "MemoryStore",
    "models": "Model capacity",
    "reactions": "BadEventError ReactionContext Reactions UnavailableError",
    "stream": "EventStream",
}


class Paths(TestCase):
    def test_a_pickle_finds_each_public_name_in_its_former_module(self):
        for module, names in MODULES_OF_0_1_6.items():
            for name in names.split():
                found = pickle.loads(f"cleat_events.{module}\n{name}\n.".encode())
                self.assertIs(found, getattr(leat_events, name))

    def test_the_code_of_the_client_is_no_part_of_the_hash_of_a_model(self):
        self.assertEqual(distribution_of(leat_events.capacity.__module__), "python")
