"""The routes for the staff: scheduling, figures, search and erasure."""

from fastapi import APIRouter, Depends, Request, Response

import commands
from dependencies import StaffShop
from events import Price
from forms import Count, Id, Line, Name, UtcTime
from pages import PROGRAMME
from reminders import announce
from rendering import page, redirect
from sessions import require_staff, sign_in_staff, sign_out_staff
from views import best_customers, revenue_of_shows, search_customers

open_routes = APIRouter(prefix="/staff")
routes = APIRouter(prefix="/staff", dependencies=[Depends(require_staff)])


@open_routes.get("/login")
async def login_page(request: Request) -> Response:
    return page(request, "login.html")


@open_routes.post("/login")
async def sign_in(request: Request, password: Line) -> Response:
    response = redirect("/staff")
    sign_in_staff(request, response, password)
    return response


@routes.get("")
async def staff_page(request: Request, shop: StaffShop) -> Response:
    shows = await shop.state(PROGRAMME)
    revenue = await revenue_of_shows(shop)
    best = await best_customers(shop)
    return page(request, "staff.html", shows=shows, revenue=revenue, best=best)


@routes.post("/shows")
async def schedule(shop: StaffShop, show: Name, seats: Count, cents: Count) -> Response:
    await commands.schedule(shop, show, seats, Price(cents, "EUR"))
    return redirect("/staff")


@routes.post("/starts")
async def set_start(shop: StaffShop, show: Name, start: UtcTime, announcement: Id) -> Response:
    await announce(shop, show, start, announcement)
    return redirect("/staff")


@routes.post("/search")
async def search(request: Request, shop: StaffShop, text: Line) -> Response:
    """With GET, the address would be in a URL, and so in logs that no erasure reaches."""
    return page(request, "customers.html", found=await search_customers(shop, text))


@routes.post("/forget")
async def forget(shop: StaffShop, customer: Id) -> Response:
    await commands.forget(shop, customer)
    return redirect("/staff")


@routes.post("/logout")
async def sign_out() -> Response:
    response = redirect("/")
    sign_out_staff(response)
    return response
