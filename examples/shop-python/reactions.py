"""What the shop does by itself: it mails tickets and reminders, and cancels unpaid orders."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import NamedTuple

from leat_events import AsyncEventStream, BadEventError, ReactionContext, Reactions, StoredEvent, UnavailableError

from commands import cancel_if_unpaid
from events import (
    ANNOUNCED,
    MAILED,
    ORDERED,
    PAID,
    REGISTERED,
    REMINDED,
    REMINDER_DUE,
    SHOP,
    Announced,
    Mailed,
    Ordered,
    Paid,
    Reminded,
    ReminderDue,
)
from mail_errors import codes_of, is_refused_address
from reminders import list_guests

MAIL_TIMEOUT_SECONDS = 10


class Mail(NamedTuple):
    to: str
    text: str
    idempotency_key: str


SendMail = Callable[[Mail], Awaitable[None]]
"""It raises the errors of smtplib, or errors whose message is the reply of the mail server."""


async def subscribe(shop: AsyncEventStream, receiver: str, pay_within: timedelta = timedelta(minutes=15)) -> None:
    """`receiver` is a URL, or the name of a queue."""
    url, queue = (receiver, None) if "://" in receiver else (None, receiver)
    await shop.subscribe("mails", url=url, queue=queue, query=PAID.query(), park_after=5)
    await shop.subscribe("deadlines", url=url, queue=queue, query=ORDERED.query(), delay=pay_within)
    reminders = (ANNOUNCED | REMINDER_DUE).query()
    await shop.subscribe("reminders", url=url, queue=queue, query=reminders, when="due", park_after=5)


def reactions(shop: AsyncEventStream, send_mail: SendMail) -> Reactions:
    async def mail_ticket(event: StoredEvent[Paid], context: ReactionContext) -> None:
        sale = event.data
        # A mail service forgets its keys after a while, and a replay can come years later.
        if await shop.last(MAILED.query(f"order:{sale.order}")):
            return
        await send(f"Your ticket for {sale.show}", f"mailed:{sale.order}", Mailed(**vars(sale)), context)

    async def remind(event: StoredEvent[Announced | ReminderDue], context: ReactionContext) -> None:
        data = event.data
        if isinstance(data, Announced):
            await list_guests(shop, data)
            return
        # The show may have been moved during an outage of the mail service.
        latest = await shop.last(ANNOUNCED.query(f"show:{data.show}"))
        if latest is None or latest.data.starts_at != data.starts_at:
            return
        key = f"reminded:{data.order}:{data.starts_at.isoformat()}"
        sent = await shop.read(REMINDED.query(f"order:{data.order}"))
        if all(earlier.id != key for earlier in sent.events):
            await send(f"{data.show} starts at {data.starts_at}", key, Reminded(**vars(data)), context)

    async def send(text: str, key: str, receipt: Mailed | Reminded, context: ReactionContext) -> None:
        registration = await shop.last(REGISTERED.query(f"customer:{receipt.customer}"))
        # A customer who was forgotten has no address.
        if registration is None:
            return
        seconds_left = context.seconds_left
        seconds = MAIL_TIMEOUT_SECONDS if seconds_left is None else min(MAIL_TIMEOUT_SECONDS, seconds_left)
        try:
            # A service that hangs must be reported while Leat still waits, or the event would get the blame.
            async with asyncio.timeout(seconds):
                await send_mail(Mail(registration.data.email, text, key))
        except Exception as error:  # noqa: BLE001 (each error is replaced)
            # The error may quote the address, and an erasure cannot reach a log. So only its codes are passed on.
            codes = codes_of(error)
            if is_refused_address(error, registration.data.email):
                raise BadEventError(f"the address of {receipt.customer} is refused ({codes})") from None
            raise UnavailableError(f"the mail service has failed ({codes})") from None
        await shop.append_skipping_stored([SHOP.event(receipt, id=key)])

    async def end_deadline(event: StoredEvent[Ordered], _: ReactionContext) -> None:
        await cancel_if_unpaid(shop, event.data.order)

    return {
        "mails": PAID.reaction(mail_ticket),
        "deadlines": ORDERED.reaction(end_deadline),
        "reminders": (ANNOUNCED | REMINDER_DUE).reaction(remind),
    }
