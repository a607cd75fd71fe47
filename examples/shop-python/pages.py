"""What the pages of the shop show: two lists, and one order."""

from leat_events import AsyncEventStream, Link, Model, StoredEvent

from events import ORDERED, SCHEDULED, Ordered, Price, Scheduled

PAGE_ORDERS = 20


def add_show(prices: dict[str, Price], event: StoredEvent[Scheduled]) -> dict[str, Price]:
    return prices | {event.data.show: event.data.price}


PROGRAMME: Model[dict[str, Price]] = Model("programme", SCHEDULED.query(), {}, add_show, version=2, classes=[Price])


async def orders_of(shop: AsyncEventStream, customer: str, before: int | None = None) -> list[StoredEvent[Ordered]]:
    batch = await shop.read(ORDERED.query(f"customer:{customer}"), backwards=True, limit=PAGE_ORDERS, before=before)
    return batch.events


async def link_to(shop: AsyncEventStream, order: str) -> Link:
    return await shop.link([{"tags": [f"order:{order}"]}], expires_in=3_600)
