"""Finds the guests whom the shop must remind on the day before a show."""

from datetime import UTC, datetime

from leat_events import AsyncEventStream, Event

from commands import RefusalError
from events import ANNOUNCED, PAID, SCHEDULED, SHOP, Announced, Paid, ReminderDue
from models import exists

APPEND_EVENTS_MAX = 1_000


async def announce(shop: AsyncEventStream, show: str, starts_at: datetime, request_id: str) -> None:
    """Sets or moves the start of a show. The declaration makes this event a timer.

    A retry has the same `request_id`, so it stores nothing, and cannot undo a newer move.
    """
    data = Announced(show, starts_at.astimezone(UTC))

    def decision(is_scheduled: bool) -> list[Event]:
        if not is_scheduled:
            raise RefusalError(f"there is no show {show}")
        return [SHOP.event(data)]

    model = exists([SCHEDULED.item(f"show:{show}")])
    # The prefix keeps this id apart from those of orders, which visitors choose.
    await shop.decide(model, decision, command_id=f"announce:{request_id}", command_name="announce", input=data)


async def list_guests(shop: AsyncEventStream, start: Announced) -> None:
    """Appends an event for each paid order, so that each mail fails and is repeated alone."""
    batch = await shop.read((ANNOUNCED | PAID).query(f"show:{start.show}"))
    facts = [event.data for event in batch.events]
    announcements = [fact for fact in facts if isinstance(fact, Announced)]
    # A show that was moved has another timer.
    if announcements[-1] != start:
        return
    due = [ReminderDue(**vars(fact), starts_at=start.starts_at) for fact in facts if isinstance(fact, Paid)]
    reminders = [SHOP.event(data, id=f"reminder:{data.order}:{data.starts_at.isoformat()}") for data in due]
    for first in range(0, len(reminders), APPEND_EVENTS_MAX):
        await shop.append_skipping_stored(reminders[first : first + APPEND_EVENTS_MAX])
