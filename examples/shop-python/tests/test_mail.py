"""Sends the mails of the shop with the real smtplib to a mail server that fails in various ways."""

import asyncio
import smtplib
import socket
from contextlib import suppress
from email.message import EmailMessage
from unittest import IsolatedAsyncioTestCase

from leat_events import AsyncEventStream, MemoryStore

from commands import order, pay, register, schedule
from events import MAILED, SHOP, Price, Ticket
from reactions import reactions, subscribe

ADDRESS = "typo@example.com"
USUAL_REPLIES = {"CONNECT": "220 ready", "EHLO": "250-hello\r\n250 AUTH PLAIN", "AUTH": "235 welcome"}
USUAL_REPLIES |= {"DATA": "354 go on", "QUIT": "221 bye"}

# A command of SMTP, and the reply with which it fails for the first customer. "." is the end of the text.
REFUSALS = [
    ("RCPT", f"550 5.1.1 <{ADDRESS}>: Recipient address rejected: User unknown"),
    ("RCPT", f"550 5.1.1 <{ADDRESS}>: Recipient address rejected: User unknown in relay recipient table"),
    ("RCPT", "550-5.1.1 There is no user typo\r\n550 5.1.1 at example.com"),
    ("RCPT", "501 5.1.3 Bad recipient address syntax"),
    ("RCPT", f"553 5.1.3 <{ADDRESS}> is no valid address"),
    ("RCPT", f"504 5.5.2 <{ADDRESS}>: need fully-qualified address"),
    ("RCPT", f"554 5.7.1 <{ADDRESS}>: Recipient address rejected: blocked"),
    ("RCPT", "550 no mailbox sender.typo@relay.example"),
    (".", f"550 5.1.1 {ADDRESS} is unknown"),
]
OUTAGES = [
    ("RCPT", f"450 4.2.0 <{ADDRESS}>: Greylisted"),
    ("RCPT", "530 5.7.0 Must issue a STARTTLS command first"),
    ("RCPT", f"554 5.7.1 <{ADDRESS}>: Relay access denied"),
    ("RCPT", "553 5.7.1 <shop@example.com>: Sender address rejected: not owned by user"),
    ("AUTH", "535 5.7.8 Wrong password"),
    ("MAIL", "530 5.7.0 Authentication required"),
    ("MAIL", "550 5.1.1 Unknown user"),
    ("MAIL", "501 5.5.4 Bad syntax"),
    (".", f"550 5.4.5 The daily quota allows no mail to {ADDRESS}"),
    ("CONNECT", "421 4.3.2 Shutting down"),
    ("CONNECT", "550 No service"),
]


def send_with_smtplib(port, mail):
    message = EmailMessage()
    message["From"] = "shop@example.com"
    message["To"] = mail.to
    message.set_content(mail.text)
    with smtplib.SMTP("127.0.0.1", port, local_hostname="shop.example", timeout=60) as server:
        server.login("shop", "secret")
        server.send_message(message)


class Mails(IsolatedAsyncioTestCase):
    async def mail_server(self, *faults):
        """Starts a mail server, and returns its port."""
        replies = USUAL_REPLIES | dict(faults)

        async def converse(reader, writer):
            writer.write(f"{replies['CONNECT']}\r\n".encode())
            is_in_text = False
            async for line in reader:
                command = line.decode().strip().upper()
                if is_in_text and command != ".":
                    continue
                is_in_text = command == "DATA"
                # Newer releases of Python send an empty recipient for an address that they cannot parse.
                reply = "501 5.1.3 Bad address" if command == "RCPT TO:<>" else replies.get(command[:4], "250 ok")
                writer.write(f"{reply}\r\n".encode())
            writer.close()

        server = await asyncio.start_server(converse, "127.0.0.1", 0)
        self.addCleanup(server.close)
        return server.sockets[0].getsockname()[1]

    async def deliver(self, failing_port, address):
        """Two customers pay, and the mail to the first one fails. Returns the first response to Leat, and counts."""
        store = MemoryStore()
        shop = AsyncEventStream(store, "unit-tests", "shop", events=SHOP)
        await shop.set_up()
        await subscribe(shop, "https://shop.example/hook")
        await schedule(shop, "jazz", 2, Price(2_500, "EUR"))
        for customer, email in [("c1", address), ("c2", "bob@example.com")]:
            await register(shop, customer, email, "a key for tests")
            await order(shop, Ticket(customer, "jazz", customer))
            await pay(shop, customer)
        working_port = await self.mail_server()
        responses = []

        async def send_mail(mail):
            await asyncio.to_thread(send_with_smtplib, failing_port if mail.to == address else working_port, mail)

        handler = shop.lambda_handler(reactions(shop, send_mail))

        def recording(headers, body):
            response = handler({"requestContext": {}, "headers": headers, "body": body.decode()})
            responses.append(f"{response['statusCode']} {response['body']}")
            return response

        # It raises at an outage, which the first response shows, too.
        with self.assertLogs("leat_events") as log, suppress(RuntimeError):
            await asyncio.to_thread(store.deliver, "mails", recording)
        self.assertNotIn("typo", "\n".join(log.output + responses))
        mailed = await shop.read(MAILED.query())
        return responses[0], {"parked": len(store.parked("mails")), "mailed": len(mailed.events)}

    async def assert_refused(self, port, code, address=ADDRESS):
        response, counts = await self.deliver(port, address)
        self.assertRegex(response, f"^422 the address of c1 is refused .*{code}")
        self.assertEqual(counts, {"parked": 1, "mailed": 1})

    async def assert_outage(self, port, code, address=ADDRESS):
        response, counts = await self.deliver(port, address)
        self.assertRegex(response, f"^503 the mail service has failed .*{code}")
        self.assertEqual(counts, {"parked": 0, "mailed": 0})

    async def test_a_refused_address_parks_one_ticket_and_the_next_one_is_mailed(self):
        for command, reply in REFUSALS:
            with self.subTest(command=command, reply=reply):
                await self.assert_refused(await self.mail_server((command, reply)), reply[:3])

    async def test_an_address_that_cannot_be_written_is_refused(self):
        port = await self.mail_server()
        await self.assert_refused(port, "SMTPNotSupportedError", "typo-ü@example.com")
        await self.assert_refused(port, "SMTPRecipientsRefused", "(typo@example.com")

    async def test_a_temporary_reply_and_a_refused_login_or_sender_are_outages(self):
        for command, reply in OUTAGES:
            with self.subTest(command=command, reply=reply):
                await self.assert_outage(await self.mail_server((command, reply)), reply[:3])

    async def test_a_server_that_offers_no_login_is_an_outage(self):
        await self.assert_outage(await self.mail_server(("EHLO", "250 hello")), "SMTPNotSupportedError")

    async def test_a_connection_that_fails_is_an_outage_whatever_the_address(self):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            for address in [ADDRESS, "typo-ü@example.com"]:
                await self.assert_outage(unused.getsockname()[1], "ConnectionRefusedError", address)
