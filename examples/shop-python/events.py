"""The events of the shop."""

from dataclasses import dataclass

from leat_events import event_type


@dataclass
class Price:
    cents: int
    currency: str


@dataclass
class Ticket:
    order: str
    show: str
    customer: str


@dataclass
class Sale(Ticket):
    price: Price


@dataclass
class Registered:
    email: str


@dataclass
class Scheduled:
    show: str
    seats: int
    price: Price | None = None
    cents: int = 0
    """The first version of the shop knew only euros, and wrote this instead of `price`."""


class Ordered(Sale):
    pass


class Paid(Sale):
    pass


class Mailed(Sale):
    pass


class Cancelled(Sale):
    pass


ShopEvent = Registered | Scheduled | Ordered | Paid | Mailed | Cancelled


def tags_of(ticket: Ticket) -> list[str]:
    return [f"order:{ticket.order}", f"show:{ticket.show}", f"customer:{ticket.customer}"]


def price_of(scheduled: Scheduled) -> Price:
    return scheduled.price or Price(scheduled.cents, "EUR")


REGISTERED = event_type("registered", Registered)
SCHEDULED = event_type("scheduled", Scheduled, lambda scheduled: [f"show:{scheduled.show}"])
ORDERED = event_type("ordered", Ordered, tags_of)
PAID = event_type("paid", Paid, tags_of)
MAILED = event_type("mailed", Mailed, tags_of)
CANCELLED = event_type("cancelled", Cancelled, tags_of)
SHOP = REGISTERED | SCHEDULED | ORDERED | PAID | MAILED | CANCELLED
