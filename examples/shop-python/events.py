"""The events of the shop."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from leat_events import event_type
from pydantic import BaseModel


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


class Registered(BaseModel):
    email: str


@dataclass
class Scheduled:
    show: str
    seats: int
    price: Price


class Ordered(Sale):
    pass


class Paid(Sale):
    pass


class Mailed(Sale):
    pass


class Cancelled(Sale):
    pass


@dataclass
class Announced:
    show: str
    starts_at: datetime


@dataclass
class ReminderDue(Sale):
    starts_at: datetime


@dataclass
class Reminded(Sale):
    starts_at: datetime


def tags_of(ticket: Ticket) -> list[str]:
    return [f"order:{ticket.order}", f"show:{ticket.show}", f"customer:{ticket.customer}"]


def with_price(old: dict[str, Any]) -> dict[str, Any]:
    """The first shop knew only euros, and wrote `cents` instead of `price`."""
    return old | {"price": old.get("price") or {"cents": old["cents"], "currency": "EUR"}}


REGISTERED = event_type("registered", Registered)
SCHEDULED = event_type("scheduled", Scheduled, lambda data: [f"show:{data.show}"], version=2, upcast={1: with_price})
ORDERED = event_type("ordered", Ordered, tags_of)
PAID = event_type("paid", Paid, tags_of)
MAILED = event_type("mailed", Mailed, tags_of)
CANCELLED = event_type("cancelled", Cancelled, tags_of)
ANNOUNCED = event_type(
    "announced", Announced, lambda data: [f"show:{data.show}"], due_at=lambda data: data.starts_at - timedelta(days=1)
)
REMINDER_DUE = event_type("reminder-due", ReminderDue, tags_of)
REMINDED = event_type("reminded", Reminded, tags_of)
SHOP = REGISTERED | SCHEDULED | ORDERED | PAID | MAILED | CANCELLED | ANNOUNCED | REMINDER_DUE | REMINDED
