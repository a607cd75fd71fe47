"""What FastAPI passes to the routes: the clients and the settings."""

from dataclasses import dataclass, field
from typing import Annotated, cast

from fastapi import Depends, Request
from leat_events import AsyncEventStream


@dataclass(frozen=True)
class Settings:
    leat_url: str
    hash_key: str = field(repr=False)
    cookie_key: str = field(repr=False)
    staff_password: str = field(repr=False)
    interval_ms: int | None = None
    """How often the page of an order asks Leat. Without an interval, it waits there."""


def settings_of(request: Request) -> Settings:
    return cast(Settings, request.app.state.settings)


async def shop_of(request: Request) -> AsyncEventStream:
    return cast(AsyncEventStream, request.app.state.shop)


async def staff_shop_of(request: Request) -> AsyncEventStream:
    return cast(AsyncEventStream, request.app.state.staff_shop)


Shop = Annotated[AsyncEventStream, Depends(shop_of)]
StaffShop = Annotated[AsyncEventStream, Depends(staff_shop_of)]
