"""The commands of the shop, and the rules that they keep."""

import hmac

from leat_events import AsyncEventStream, Event, StoredEvent

from events import REGISTERED, SCHEDULED, SHOP, Cancelled, Ordered, Paid, Price, Registered, Scheduled, Ticket
from models import Buyer, Order, Seats, buyer_of, exists, order_of, seats_of
from views import CUSTOMERS

TICKETS_MAX = 2


class RefusalError(Exception):
    """A command would break a rule."""


async def register(shop: AsyncEventStream, customer: str, email: str, hash_key: str) -> None:
    digest = hmac.new(hash_key.encode(), email.strip().lower().encode(), "sha256").hexdigest()
    tags = [f"customer:{customer}", f"email:{digest}"]

    def decision(is_retry: bool, is_taken: bool) -> list[Event]:
        if is_retry:
            return []
        if is_taken:
            raise RefusalError("the customer or the address is registered already")
        return [SHOP.event(Registered(email=email), tags)]

    models = exists([REGISTERED.item(*tags)]), exists([REGISTERED.item(tag) for tag in tags])
    await shop.decide(models, decision)


async def schedule(shop: AsyncEventStream, show: str, seats: int, price: Price) -> None:
    data = Scheduled(show, seats, price)

    def decision(events: list[StoredEvent[Scheduled]]) -> list[Event]:
        if any(event.data == data for event in events):
            return []
        if events:
            raise RefusalError(f"{show} is scheduled already")
        return [SHOP.event(data)]

    await shop.decide(SCHEDULED.query(f"show:{show}"), decision)


async def order(shop: AsyncEventStream, ticket: Ticket) -> None:
    def decision(seats: Seats, buyer: Buyer) -> list[Event]:
        if seats.price is None:
            raise RefusalError(f"there is no show {ticket.show}")
        if not buyer.is_registered:
            raise RefusalError("the customer is not registered")
        if buyer.tickets >= TICKETS_MAX:
            raise RefusalError(f"the customer has {TICKETS_MAX} tickets already")
        if seats.free < 1:
            raise RefusalError(f"{ticket.show} is sold out")
        return [SHOP.event(Ordered(**vars(ticket), price=seats.price))]

    models = seats_of(ticket.show), buyer_of(ticket)
    await shop.decide(models, decision, command_id=ticket.order, command_name="order", input=ticket)


async def pay(shop: AsyncEventStream, order: str) -> None:
    def decision(found: Order | None) -> list[Event]:
        if found is None:
            raise RefusalError(f"there is no order {order}")
        if found.status == "cancelled":
            raise RefusalError(f"{order} is cancelled")
        return [SHOP.event(Paid(**vars(found.sale)))] if found.status == "ordered" else []

    await shop.decide(order_of(order), decision)


async def cancel_if_unpaid(shop: AsyncEventStream, order: str) -> None:
    def decision(found: Order | None) -> list[Event]:
        return [SHOP.event(Cancelled(**vars(found.sale)))] if found and found.status == "ordered" else []

    await shop.decide(order_of(order), decision)


async def forget(shop: AsyncEventStream, customer: str) -> None:
    await shop.erase(REGISTERED.query(f"customer:{customer}"), views=[CUSTOMERS])
