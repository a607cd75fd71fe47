"""Reactions that take only some types. `typed_program.py` has their static types."""

import asyncio
from dataclasses import dataclass
from unittest import TestCase

from leat_events import AsyncEventStream, EventStream, MemoryStore, StoredEvent, event_type


@dataclass
class Paid:
    cents: int


@dataclass
class Refunded:
    cents: int


PAID = event_type("paid", Paid, stored_as=["charged"])
MONEY = PAID | event_type("refunded", Refunded)
DATA = [Paid(1), Refunded(2), Paid(3)]


class TypedReactions(TestCase):
    def open(self, events):
        self.seen = []
        self.store = MemoryStore()
        shop = EventStream(self.store, "ticket-shop", "shop", events=events)
        shop.set_up()
        shop.subscribe("mails", url="https://shop.example/", park_after=1)
        shop.append([MONEY.event(data) for data in DATA])
        return shop

    def note(self, event: StoredEvent[Paid | Refunded], _):
        self.seen.append(event.data)

    async def note_later(self, event, context):
        await asyncio.sleep(0)
        self.note(event, context)

    def test_an_event_of_another_type_waits_for_a_reaction_that_takes_it(self):
        for events in [MONEY, None]:
            shop = self.open(events)
            message = r"503.*'refunded', but its reaction takes only \['paid'\]"
            with self.assertLogs("leat_events"), self.assertRaisesRegex(RuntimeError, message):
                self.store.deliver(["mails"], shop.wsgi_handler({"mails": PAID.reaction(self.note)}))
            self.assertEqual(self.seen, DATA[:1])
            self.store.deliver(["mails"], shop.wsgi_handler({"mails": MONEY.reaction(self.note)}))
            self.assertEqual(self.seen, DATA)

    def test_an_asynchronous_function_is_awaited(self):
        async def deliver():
            async with AsyncEventStream(self.store, "ticket-shop", "shop") as shop:
                await self.store.deliver_async(["mails"], shop.asgi_handler({"mails": MONEY.reaction(self.note_later)}))

        self.open(MONEY)
        asyncio.run(deliver())
        self.assertEqual(self.seen, DATA)

    def test_a_handler_checks_the_function_at_once(self):
        shop = self.open(MONEY)
        for react, message in [(None, "a function"), (self.note_later, "asynchronous"), (lambda _: 0, "two arguments")]:
            self.assertRaisesRegex(TypeError, message, shop.wsgi_handler, {"mails": PAID.reaction(react)})
