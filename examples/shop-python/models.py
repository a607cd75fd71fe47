"""What the shop knows about a show, a buyer and an order."""

from dataclasses import dataclass

from leat_events import Model, Query, StoredEvent

from events import (
    CANCELLED,
    ORDERED,
    PAID,
    REGISTERED,
    SCHEDULED,
    Cancelled,
    Ordered,
    Paid,
    Price,
    Registered,
    Sale,
    Scheduled,
    Ticket,
)


@dataclass
class Seats:
    free: int = 0
    price: Price | None = None


@dataclass
class Buyer:
    is_registered: bool = False
    tickets: int = 0


@dataclass
class Order:
    status: str
    sale: Sale


def seats_of(show: str) -> Model[Seats]:
    def apply(seats: Seats, event: StoredEvent[Ordered | Scheduled | Cancelled]) -> Seats:
        if isinstance(event.data, Scheduled):
            return Seats(event.data.seats, event.data.price)
        seats.free += -1 if isinstance(event.data, Ordered) else 1
        return seats

    tag = f"show:{show}"
    query = ORDERED.query(tag) | (SCHEDULED | CANCELLED).query(tag)
    return Model("seats", query, Seats(), apply, version=2, uses=ORDERED.item(tag), left=lambda seats: seats.free)


def buyer_of(ticket: Ticket) -> Model[Buyer]:
    """Whether the customer is registered, and how many tickets they hold for the show."""

    def apply(buyer: Buyer, event: StoredEvent[Registered | Ordered | Cancelled]) -> Buyer:
        if isinstance(event.data, Registered):
            buyer.is_registered = True
        else:
            buyer.tickets += 1 if isinstance(event.data, Ordered) else -1
        return buyer

    customer = f"customer:{ticket.customer}"
    query = REGISTERED.query(customer) | (ORDERED | CANCELLED).query(customer, f"show:{ticket.show}")
    return Model("buyer", query, Buyer(), apply, version=1)


def order_of(order: str) -> Model[Order | None]:
    def apply(_: Order | None, event: StoredEvent[Ordered | Paid | Cancelled]) -> Order | None:
        return Order(event.type, Sale(**vars(event.data)))

    query = (ORDERED | PAID | CANCELLED).query(f"order:{order}")
    return Model("order", query, None, apply, classes=[Order])


def exists(query: Query) -> Model[bool]:
    """Whether any event matches."""
    return Model("exists", query, False, lambda _state, _event: True)
