"""The routes for everybody: the shows, and the visitor's own orders."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

from fastapi import APIRouter, Depends, HTTPException, Query, Request, Response

import commands
from dependencies import Shop, settings_of
from events import CANCELLED, MAILED, ORDERED, PAID, REGISTERED, Ticket
from forms import Email, Id, Name, PathId
from models import Order, seats_of
from pages import PAGE_ORDERS, PROGRAMME, link_to, orders_of
from rendering import page, redirect
from services import SECONDS_TO_PAY
from sessions import Customer, remember_customer

# The free seats of each show cost a request.
PAGE_SHOWS = 10

routes = APIRouter()


@dataclass
class ShownOrder(Order):
    deadline: datetime | None
    """Only an unpaid order has a deadline."""


async def own_order(shop: Shop, customer: Customer, id: PathId) -> ShownOrder:
    """The order of somebody else gets the same answer as a missing one."""
    event = await shop.last((ORDERED | PAID | MAILED | CANCELLED).query(f"order:{id}"))
    if event is None or event.data.customer != customer:
        raise HTTPException(404, "you have no such order")
    deadline = datetime.fromtimestamp(event.timestamp / 1_000 + SECONDS_TO_PAY, UTC)
    return ShownOrder(event.type, event.data, deadline if event.type == "ordered" else None)


OwnOrder = Annotated[ShownOrder, Depends(own_order)]
Position = Annotated[int | None, Query(ge=0, lt=2**53)]


@routes.get("/")
async def shows_page(request: Request, shop: Shop, customer: Customer, before: Position = None) -> Response:
    registration = await shop.last(REGISTERED.query(f"customer:{customer}"))
    shows = list(await shop.state(PROGRAMME))[:before]
    first = max(len(shows) - PAGE_SHOWS, 0)
    # One after the other, because on Lambda each request at the same time needs an invocation of its own.
    offers = [(show, await shop.state(seats_of(show))) for show in reversed(shows[first:])]
    response = page(request, "shows.html", offers=offers, older_shows=first, is_registered=registration is not None)
    # A visitor gets the id with this page, and so keeps a registration whose answer is lost.
    remember_customer(request, response, customer)
    return response


@routes.post("/register")
async def register(request: Request, shop: Shop, customer: Customer, email: Email) -> Response:
    await commands.register(shop, customer, email, settings_of(request).hash_key)
    response = redirect("/")
    remember_customer(request, response, customer)
    return response


@routes.post("/orders")
async def place_order(shop: Shop, customer: Customer, order: Id, show: Name) -> Response:
    await commands.order(shop, Ticket(order, show, customer))
    return redirect(f"/orders/{order}")


@routes.get("/orders")
async def orders_page(request: Request, shop: Shop, customer: Customer, before: Position = None) -> Response:
    events = await orders_of(shop, customer, before)
    return page(request, "orders.html", events=events, is_full=len(events) == PAGE_ORDERS)


@routes.get("/orders/{id}")
async def order_page(request: Request, shop: Shop, order: OwnOrder) -> Response:
    link = await link_to(shop, order.sale.order)
    interval_ms = settings_of(request).interval_ms
    return page(request, "order.html", **vars(order), link=link, interval_ms=interval_ms)


@routes.post("/orders/{id}/payment")
async def pay(shop: Shop, order: OwnOrder) -> Response:
    """A stand-in. In a real shop, only the webhook of your payment service calls `pay`."""
    await commands.pay(shop, order.sale.order)
    return redirect(f"/orders/{order.sale.order}")
