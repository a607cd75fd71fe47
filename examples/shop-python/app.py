"""The routes of the shop. A real one must also check who may call them."""

import os
from typing import Annotated

from fastapi import Body, FastAPI, Path, Query, Request, Response
from fastapi.responses import JSONResponse, RedirectResponse
from leat_events import LeatError, UnknownOutcomeError
from pydantic import AwareDatetime

import commands
from events import Price, Ticket
from models import seats_of
from pages import PROGRAMME, link_to, orders_of
from reactions import reactions
from reminders import announce
from services import send_mail, shop
from views import Rows, best_customers, revenue_of_shows, search_customers

ID = r"^[A-Za-z0-9_-]{1,64}$"
Id = Annotated[str, Path(pattern=ID)]
IdField = Annotated[str, Body(pattern=ID)]
NumberField = Annotated[int, Body(ge=0, lt=10**9)]

if not os.environ.get("SHOP_HASH_KEY"):
    raise SystemExit("set SHOP_HASH_KEY to a secret, and keep it for good")

app = FastAPI(title="Ticket shop")
app.add_route("/hook", shop.asgi_handler(reactions(shop, send_mail)), methods=["POST"])


@app.put("/shows/{show}", status_code=204)
async def schedule(show: Id, seats: NumberField, cents: NumberField) -> None:
    await commands.schedule(shop, show, seats, Price(cents, "EUR"))


@app.put("/shows/{show}/start", status_code=204)
async def set_start(show: Id, at: Annotated[AwareDatetime, Body(embed=True)]) -> None:
    if at.year not in range(2000, 2100):
        raise commands.RefusalError("a show must start in this century")
    await announce(shop, show, at)


@app.get("/shows")
async def shows() -> list[dict[str, object]]:
    listed: list[dict[str, object]] = []
    for show, price in (await shop.state(PROGRAMME)).items():
        seats = await shop.state(seats_of(show))
        listed.append({"show": show, "free": seats.free, **vars(price)})
    return listed


@app.get("/revenue")
async def revenue() -> Rows:
    return await revenue_of_shows(shop)


@app.get("/best-customers")
async def best() -> Rows:
    return await best_customers(shop)


@app.get("/customers")
async def customers(search: Annotated[str, Query(max_length=254)] = "") -> Rows:
    return await search_customers(shop, search)


@app.put("/customers/{customer}", status_code=204)
async def register(customer: Id, email: Annotated[str, Body(embed=True, min_length=3, max_length=254)]) -> None:
    await commands.register(shop, customer, email, os.environ["SHOP_HASH_KEY"])


@app.delete("/customers/{customer}", status_code=204)
async def forget(customer: Id) -> None:
    await commands.forget(shop, customer)


@app.get("/customers/{customer}/orders")
async def orders(customer: Id, before: Annotated[int | None, Query(ge=0)] = None) -> list[dict[str, object]]:
    events = await orders_of(shop, customer, before)
    return [{"order": event.data.order, "show": event.data.show, "position": event.position} for event in events]


@app.put("/orders/{order}", status_code=204)
async def place_order(order: Id, show: IdField, customer: IdField) -> None:
    await commands.order(shop, Ticket(order, show, customer))


@app.put("/orders/{order}/payment", status_code=204)
async def pay(order: Id) -> None:
    await commands.pay(shop, order)


@app.get("/orders/{order}/events")
async def events_of(order: Id) -> RedirectResponse:
    """Sends the browser to Leat, where it can read and follow only this order."""
    link = await link_to(shop, order)
    return RedirectResponse(link.events_url)


@app.exception_handler(commands.RefusalError)
async def refuse(_: Request, error: commands.RefusalError) -> Response:
    return JSONResponse({"detail": str(error)}, 409)


@app.exception_handler(LeatError)
@app.exception_handler(UnknownOutcomeError)
async def fail(_: Request, error: LeatError | UnknownOutcomeError) -> Response:
    if isinstance(error, UnknownOutcomeError) or error.is_temporary():
        return JSONResponse({"detail": "send the same request again"}, 503)
    if error.code == "id_in_use":
        return JSONResponse({"detail": "there is another order with this id"}, 409)
    if error.code == "basin_not_found":
        return JSONResponse({"detail": "open the shop first"}, 503)
    raise error
