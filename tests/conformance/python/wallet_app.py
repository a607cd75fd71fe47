"""The wallet of docs/events/event-sourcing.md, with a stream for each account. wallet.py tests it under faults."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from sqlite3 import Connection

from leat_events import Event, EventStream, Model, ReactionContext, StoredEvent
from leat_events.sqlite import view

BASIN = "wallet-bank"
SIGNS = {"opened": 1, "sent": -1, "received": 1, "refunded": 1}
BOOKINGS = [{"types": list(SIGNS)}]


@dataclass(frozen=True)
class Transfer:
    id: str
    sender: str
    recipient: str
    cents: int


def cents_of(event: StoredEvent) -> int:
    return SIGNS[event.type] * event.data["cents"]


def add_entry(db: Connection, event: StoredEvent) -> None:
    entry = event.stream, event.stream_position, event.timestamp, cents_of(event)
    db.execute("INSERT INTO entries VALUES (?, ?, ?, ?)", entry)


# An account that was never opened has the state `None`.
BALANCE = Model("balance", BOOKINGS, None, lambda cents, event: (cents or 0) + cents_of(event), version=1)
ENTRIES = view(
    "entries",
    version=1,
    query=BOOKINGS,
    schema="CREATE TABLE entries (account TEXT, position INTEGER, time INTEGER, cents INTEGER)",
    apply=add_entry,
)


class Wallet:
    def __init__(self, url: str, token: str | None = None) -> None:
        self.bank = EventStream(url, BASIN, "$all", token=token, timeout=120)
        self.handlers = {"credits": self._credit, "refunds": self._refund, "reviews": self._review}
        self.reactions: list[tuple[str, str]] = []
        """The subscription and the transfer of each reaction that has begun."""

    def set_up(self, receiver: dict[str, str]) -> None:
        """`receiver` has a `url` or a `queue`."""
        self.bank.set_up()
        self.bank.subscribe("credits", **receiver, query=[{"types": ["sent"]}])
        self.bank.subscribe("refunds", **receiver, query=[{"types": ["rejected"]}])
        self.bank.subscribe("reviews", **receiver, query=[{"types": ["review-due"]}], when="due")

    def open(self, account: str, cents: int) -> None:
        self.bank.for_stream(account).append([Event("opened", data={"cents": cents}, id="opened")])

    def send(self, transfer: Transfer, review_after: timedelta) -> bool:
        """Returns whether the sender had the money."""

        def decision(cents: int) -> list[Event]:
            review = Event("review-due", data={"id": transfer.id}, due_at=datetime.now(UTC) + review_after)
            return [Event("sent", data=vars(transfer)), review] if cents >= transfer.cents else []

        account = self.bank.for_stream(transfer.sender)
        return bool(account.decide(BALANCE, decision, command_id=transfer.id, command_name="send", input=transfer))

    def _credit(self, event: StoredEvent, context: ReactionContext) -> None:
        transfer = Transfer(**event.data)
        self.reactions.append((context.subscription, transfer.id))

        # A rejection is stored, too. Otherwise a duplicate could credit an account that was opened after the refund.
        def decision(cents: int | None) -> list[Event]:
            return [Event("rejected" if cents is None else "received", data=event.data, metadata=event.metadata)]

        self.bank.for_stream(transfer.recipient).decide(BALANCE, decision, command_id=f"credit-{transfer.id}")

    def _refund(self, event: StoredEvent, context: ReactionContext) -> None:
        transfer = Transfer(**event.data)
        self.reactions.append((context.subscription, transfer.id))
        self.bank.for_stream(transfer.sender).append([Event("refunded", data=event.data, id=f"refund-{transfer.id}")])

    def _review(self, event: StoredEvent, context: ReactionContext) -> None:
        self.reactions.append((context.subscription, event.data["id"]))
        reviewed = [Event("reviewed", data=event.data)]
        self.bank.for_stream(event.stream).decide(BALANCE, lambda _: reviewed, command_id=f"review-{event.data['id']}")
