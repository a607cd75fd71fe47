"""The events of a shop that has sold tickets for years, as examples/shop stores them."""

import itertools
import random
import string
import uuid
from collections.abc import Iterator

Event = dict[str, object]

# The show that is always on sale, and gets every 50th order.
LONG_SHOW = "museum"
ORDERS_PER_VISIT = 50
ORDERS_PER_CUSTOMER = 10
ORDERS_PER_SHOW = 1_000
SHOWS_ON_SALE = 20
CANCELLED_SHARE = 0.1
PRICE = {"cents": 2_500, "currency": "EUR"}


class History:
    """An order has about three events, so there is one customer for 30 events."""

    def __init__(self) -> None:
        self.random = random.Random(1)
        self.customers: list[str] = []
        self.shows: list[str] = []
        self.names = ["".join(self.random.choices(string.ascii_lowercase, k=6)) for _ in range(3_000)]

    def events(self) -> Iterator[Event]:
        yield self.scheduled(LONG_SHOW)
        for orders in itertools.count():
            if orders % ORDERS_PER_SHOW == 0:
                self.shows.append(f"show-{len(self.shows)}")
                yield self.scheduled(self.shows[-1])
            if orders % ORDERS_PER_CUSTOMER == 0:
                yield self.registered()
            on_sale = [LONG_SHOW] if orders % ORDERS_PER_VISIT == 0 else self.shows[-SHOWS_ON_SALE:]
            yield from self.sale(self.ticket(self.random.choice(on_sale), self.random.choice(self.customers)))

    def ticket(self, show: str, customer: str) -> dict[str, str]:
        return {"order": self.new_id(), "show": show, "customer": customer}

    def next_ticket(self, show: str) -> dict[str, str]:
        """Each is for another of the newest customers, who are below their limit of tickets."""
        return self.ticket(show, self.customers.pop())

    def scheduled(self, show: str) -> Event:
        event = self.event("scheduled", [f"show:{show}"], {"show": show, "seats": 10**6, "price": PRICE})
        return event | {"metadata": {"client-event-version": "2"}}

    def registered(self) -> Event:
        self.customers.append(self.new_id())
        tags = [f"customer:{self.customers[-1]}", f"email:{self.random.randbytes(32).hex()}"]
        first, last = self.random.choices(self.names, k=2)
        return self.event("registered", tags, {"email": f"{first}.{last}{self.random.randrange(100)}@example.com"})

    def sale(self, ticket: dict[str, str]) -> Iterator[Event]:
        tags = [f"{name}:{value}" for name, value in ticket.items()]
        data = {**ticket, "price": PRICE}
        command = f"command:{ticket['order']}"
        yield self.event("ordered", [*tags, command], data) | {"metadata": {"client-tag": command}}
        is_cancelled = self.random.random() < CANCELLED_SHARE
        for name in ["cancelled"] if is_cancelled else ["paid", "mailed"]:
            yield self.event(name, tags, data)

    def event(self, name: str, tags: list[str], data: object) -> Event:
        return {"id": self.new_id(), "type": name, "tags": tags, "data": data}

    def new_id(self) -> str:
        return str(uuid.UUID(bytes=self.random.randbytes(16), version=4))
