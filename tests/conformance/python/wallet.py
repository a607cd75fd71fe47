"""Runs the wallet on two servers with kills, on functions, and across a backup and its restore.

`integrations/test wallet` runs this. Each step ends with an audit: the money adds up, each transfer has each of its
effects once, and the view of the feed equals the accounts. Arguments select steps by a word of their names.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta
from itertools import count, cycle
from pathlib import Path
from random import Random
from socketserver import ThreadingMixIn
from tempfile import TemporaryDirectory
from threading import Event, Thread
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from calls import send
from leat_events import EventStream
from stack import Stack, buffer_responses, emulator, free_port, load, wait_for, wait_until_listening
from steps import STEPS, finish, reported, step
from wallet_app import BALANCE, BASIN, ENTRIES, SIGNS, Transfer, Wallet, cents_of

BINARY = Path(os.environ["LEAT_BINARY"])
ACCOUNTS = [f"account-{number}" for number in range(8)]
NEVER_OPENED = "account-unknown"
OPENING_CENTS = 1_000
SOON = timedelta(seconds=2)
# The receiver loses one of this many responses, so that its events come twice.
CALLS_PER_LOSS = 5


class Server:
    """It keeps its address when it is started again."""

    def __init__(self, cleanup: ExitStack, store: Path) -> None:
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self.start(store)
        cleanup.callback(self.kill)

    def start(self, store: Path) -> None:
        command = [BINARY, "serve", "--store", store, "--listen", f"127.0.0.1:{self._port}"]
        variables = {"LEAT_WEBHOOK_HOSTS": "127.0.0.1", "LEAT_LOG": "error"}
        self._process = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL)
        wait_until_listening("Leat", self._process, self._port)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def stop(self) -> None:
        self._process.terminate()
        assert self._process.wait() == 0

    def subscription(self, path: str, change: object = None) -> Any:
        return send("PATCH" if change else "GET", f"{self.url}/v1/basins/{BASIN}/subscriptions/{path}", change, {})


class Receiver(ThreadingMixIn, WSGIServer):
    daemon_threads = True


class QuietRequest(WSGIRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def start_webhook(cleanup: ExitStack, wallets: Sequence[Wallet]) -> dict[str, str]:
    """Passes the calls to the wallets in turn, and returns the option for `subscribe`."""
    handlers = cycle([wallet.bank.wsgi_handler(wallet.handlers, concurrency=16) for wallet in wallets])
    calls = count(1)

    def receive(request: dict[str, Any], respond: Callable[..., object]) -> object:
        handler = next(handlers)
        if next(calls) % CALLS_PER_LOSS:
            return handler(request, respond)
        list(handler(request, lambda *_: None))
        respond("502 Bad Gateway", [])
        return []

    receiver = cleanup.enter_context(make_server("127.0.0.1", 0, receive, Receiver, QuietRequest))
    Thread(target=receiver.serve_forever, daemon=True).start()
    cleanup.callback(receiver.shutdown)
    return {"url": f"http://127.0.0.1:{receiver.server_port}/"}


def start_consumer(cleanup: ExitStack, wallet: Wallet, sqs: Any, queue: str) -> None:
    """Passes each message of a queue to the wallet twice, in the form of Lambda."""
    handler = wallet.bank.sqs_handler(wallet.handlers)
    stop = Event()

    def consume() -> None:
        while not stop.is_set():
            for message in sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=1).get("Messages", []):
                record = {"eventSource": "aws:sqs", "messageId": message["MessageId"], "body": message["Body"]}
                handler({"Records": [record, record]}, None)
                sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])

    cleanup.callback(cleanup.enter_context(ThreadPoolExecutor()).submit(consume).result)
    cleanup.callback(stop.set)


class Trial:
    """Instances of the wallet with one receiver, and the transfers that they have accepted."""

    def __init__(self, wallets: Sequence[Wallet], receiver: dict[str, str]) -> None:
        self._wallets = wallets
        self._numbers = count()
        self.accepted: list[Transfer] = []
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda wallet: wallet.set_up(receiver), wallets))
        for account in ACCOUNTS:
            wallets[0].open(account, OPENING_CENTS)

    def transfer(
        self, transfers: int, review_after: timedelta = SOON, halfway: Callable[[], object] = lambda: None
    ) -> None:
        """Sends transfers from several threads, and calls `halfway` while some are under way."""
        with ThreadPoolExecutor(4) as pool:
            sending = [pool.submit(self._send, next(self._numbers), review_after) for _ in range(transfers)]
            sending[transfers // 2].result()
            halfway()
            for future in sending:
                future.result()

    def _send(self, number: int, review_after: timedelta) -> None:
        random = Random(number)
        sender, recipient = random.sample(ACCOUNTS, 2)
        transfer = Transfer(f"t{number}", sender, recipient if number % 7 else NEVER_OPENED, random.randint(1, 200))
        if random.choice(self._wallets).send(transfer, review_after):
            self.accepted.append(transfer)
            assert random.choice(self._wallets).send(transfer, review_after), f"the retry of {transfer} was refused"
        # The views must also be right if they were built during the faults.
        if number % 5 == 0:
            entries_of(random.choice(self._wallets))

    def audit(self) -> None:
        bank = self._wallets[0].bank
        accounts = {name: bank.for_stream(name) for name in [*ACCOUNTS, NEVER_OPENED]}
        # A read of the feed would collect its events, which the subscriptions must do by themselves.
        events = []
        for name, account in accounts.items():
            expected = sorted(effect for transfer in self.accepted for effect in effects_of(transfer, name))
            wait_for(f"the effects in {name}", lambda one=account, last=expected: len(effects_in(one)) >= len(last))
            assert effects_in(account) == expected, (name, effects_in(account), expected)
            events += [(name, event) for event in account.read().events]
        assert {event.type for _, event in events} > SIGNS.keys()

        due_ms = {event.data["id"]: 1_000 * event.due_at.timestamp() for _, event in events if event.due_at}
        assert all(event.timestamp >= due_ms[event.data["id"]] for _, event in events if event.type == "reviewed")
        entries = [(name, one.position, one.timestamp, cents_of(one)) for name, one in events if one.type in SIGNS]
        for wallet in self._wallets:
            balances = [wallet.bank.for_stream(name).state(BALANCE) for name in ACCOUNTS]
            assert min(balances) >= 0, balances
            assert sum(balances) == wallet.bank.state(BALANCE) == OPENING_CENTS * len(ACCOUNTS), balances
            assert entries_of(wallet) == entries
        reactions = sum(len(wallet.reactions) for wallet in self._wallets)
        print(f"{len(self.accepted)} transfers, {reactions} reactions, {len(entries)} entries", flush=True)


def effects_of(transfer: Transfer, account: str) -> list[tuple[str, str]]:
    """The events that a transfer must leave in an account."""
    kinds = {transfer.sender: ["sent", "review-due", "reviewed"], transfer.recipient: ["received"]}
    if transfer.recipient == NEVER_OPENED:
        kinds[transfer.sender].append("refunded")
        kinds[NEVER_OPENED] = ["rejected"]
    return [(transfer.id, kind) for kind in kinds.get(account, [])]


def effects_in(account: EventStream) -> list[tuple[str, str]]:
    return sorted((event.data["id"], event.type) for event in account.read().events if event.type != "opened")


def entries_of(wallet: Wallet) -> list[tuple[object, ...]]:
    return wallet.bank.select(ENTRIES, lambda db: sorted(map(tuple, db.execute("SELECT * FROM entries"))))


@step("two servers are killed in turn")
def kills(cleanup: ExitStack, folder: Path) -> None:
    servers = [Server(cleanup, folder) for _ in range(2)]
    wallets = [Wallet(server.url) for server in servers]
    trial = Trial(wallets, start_webhook(cleanup, wallets))
    victims = cycle(servers)

    def kill_next() -> None:
        server = next(victims)
        server.kill()
        server.start(folder)

    # After a kill, the subscriptions can wait for their leases. So each round begins when they run again.
    for _ in range(2):
        for _ in range(3):
            trial.transfer(30, halfway=kill_next)
        trial.audit()


@step("the functions of the template deliver without a sweep")
def functions(cleanup: ExitStack, _: Path) -> None:
    stack = Stack(cleanup.enter_context(emulator(BINARY)), "leat")
    template = load()
    buffer_responses(template)
    # A function calls no webhook on its own machine.
    sqs = stack.aws.client("sqs")
    queue = sqs.create_queue(QueueName="wallet")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    stack.deploy(template, {"Subscriptions": "enabled", "SubscriptionQueues": arn})
    wallet = Wallet(cleanup.enter_context(stack.serve()), stack.token())
    start_consumer(cleanup, wallet, sqs, queue)
    trial = Trial([wallet], {"queue": "wallet"})
    trial.transfer(30)
    trial.audit()


@step("a restore completes the open transfers and timers, and repeats no finished one")
def restore(cleanup: ExitStack, folder: Path) -> None:
    server = Server(cleanup, folder / "store")
    wallet = Wallet(server.url)
    webhook = start_webhook(cleanup, [wallet])
    trial = Trial([wallet], webhook)
    trial.transfer(30)
    trial.audit()
    finished = {transfer.id for transfer in trial.accepted}
    last_sent = wallet.bank.last([{"types": ["sent"]}]).position
    wait_for("the last credit", lambda: server.subscription("credits")["position"] > last_sent)
    last_rejected = wallet.bank.last([{"types": ["rejected"]}]).position
    wait_for("the last refund", lambda: server.subscription("refunds")["position"] > last_rejected)
    wait_for("the last review", lambda: not server.subscription("reviews/timers")["timers"])

    server.subscription("credits", {"paused": True})
    trial.transfer(15, timedelta(seconds=30))
    assert wallet.bank.state(BALANCE) < OPENING_CENTS * len(ACCOUNTS), "no money is under way"
    server.stop()
    for arguments in ["backup --store ./store --to ./backup", "restore --from ./backup --store ./restored --yes"]:
        subprocess.run([BINARY, *arguments.split()], cwd=folder, env={}, check=True)

    server.start(folder / "restored")
    wallet.reactions.clear()
    for name in ["credits", "refunds", "reviews"]:
        server.subscription(name, {"paused": False})
    wallet.set_up(webhook)
    trial.transfer(15)
    trial.audit()
    repeated = [reaction for reaction in wallet.reactions if reaction[1] in finished]
    assert not repeated, repeated


STEPS[:] = [(name, body) for name, body in STEPS if all(word in name for word in sys.argv[1:])]
for step_number, (step_name, step_body) in enumerate(STEPS, 1):
    with reported(step_number, step_name), TemporaryDirectory() as scratch, ExitStack() as step_cleanup:
        step_body(step_cleanup, Path(scratch))
finish()
