"""The pages that need SQL: a search for customers, the best customers, and the revenue of each show."""

from sqlite3 import Connection, Row

from leat_events import AsyncEventStream, StoredEvent
from leat_events.sqlite import View, view

from events import PAID, REGISTERED, Paid, Registered

Rows = list[dict[str, object]]


def add_customer(db: Connection, event: StoredEvent[Registered]) -> None:
    customer = next(tag.removeprefix("customer:") for tag in event.tags if tag.startswith("customer:"))
    db.execute("INSERT INTO customers VALUES (?, ?, ?)", [event.position, customer, event.data.email])


def remove_customer(db: Connection, event: StoredEvent[None]) -> None:
    db.execute("DELETE FROM customers WHERE position = ?", [event.position])


def add_spending(db: Connection, event: StoredEvent[Paid]) -> None:
    db.execute(
        "INSERT INTO spending VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents",
        [event.data.customer, event.data.price.currency, event.data.price.cents],
    )


def add_revenue(db: Connection, event: StoredEvent[Paid]) -> None:
    db.execute(
        "INSERT INTO revenue VALUES (?, ?, 1, ?)"
        " ON CONFLICT DO UPDATE SET tickets = tickets + 1, cents = cents + excluded.cents",
        [event.data.show, event.data.price.currency, event.data.price.cents],
    )


CUSTOMERS = view(
    "customers",
    version=1,
    query=REGISTERED.query(),
    schema="CREATE TABLE customers (position INTEGER PRIMARY KEY, customer TEXT, email TEXT)",
    apply=add_customer,
    erase=remove_customer,
)
# The shop erases no payments. If it did, these two would be built again.
SPENDING = view(
    "spending",
    version=1,
    query=PAID.query(),
    schema="CREATE TABLE spending (customer TEXT, currency TEXT, cents INTEGER, PRIMARY KEY (customer, currency))",
    apply=add_spending,
)
REVENUE = view(
    "revenue",
    version=2,
    query=PAID.query(),
    schema="CREATE TABLE revenue (show TEXT, currency TEXT, tickets INT, cents INT, PRIMARY KEY (show, currency))",
    apply=add_revenue,
)


async def search_customers(shop: AsyncEventStream, text: str) -> Rows:
    statement = """
        SELECT customer, email FROM customers
        WHERE instr(lower(email), lower(?)) OR customer = ? ORDER BY email LIMIT 20"""
    return await rows_of(shop, CUSTOMERS, statement, text, text)


async def best_customers(shop: AsyncEventStream) -> Rows:
    return await rows_of(shop, SPENDING, "SELECT * FROM spending ORDER BY cents DESC, customer LIMIT 20")


async def revenue_of_shows(shop: AsyncEventStream) -> Rows:
    return await rows_of(shop, REVENUE, "SELECT * FROM revenue ORDER BY show, currency")


async def rows_of(shop: AsyncEventStream, tables: View[Connection], statement: str, *parameters: str) -> Rows:
    def read(db: Connection) -> Rows:
        db.row_factory = Row
        return [dict(row) for row in db.execute(statement, parameters)]

    return await shop.select(tables, read)
