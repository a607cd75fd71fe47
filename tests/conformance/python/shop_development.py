"""Checks of a developer's daily work in a copy of a shop, which shop.py runs."""

import random
import re
import shlex
import socket
from contextlib import suppress
from typing import Any

from calls import failure_of, opener, send
from shop_copy import ROOT, Copy
from stack import wait_for

# The handler of the reactions, and a replacement that makes Leat wait for longer than any test.
BROKEN_HANDLERS = {
    "server.ts": ("react(c.req.raw)", 'c.text("", 503, { "retry-after": "3600" })'),
    "server.py": (
        "shop.asgi_handler(reactions(shop, send_mail))",
        '__import__("fastapi").Response("", 503, {"retry-after": "3600"})',
    ),
}


def front_page(url: str) -> str:
    with opener.open(f"{url}/", timeout=120) as response:
        return response.read().decode()


def vendor_without_aws(copy: Copy) -> None:
    """Runs examples/vendor as a team that has deleted template.yaml, and in two wrong folders."""
    command = shlex.quote(str(ROOT / "examples/vendor"))
    copy.run(f"mv template.yaml .. && {command} && mv ../template.yaml .")
    assert (copy.folder / "vendor/bin/leat").exists()
    assert not (copy.folder / "vendor/leat-aws").exists()
    for folder in [copy.folder / "static", ROOT / "examples/shop"]:
        refusal = failure_of(copy.run, f"cd {shlex.quote(str(folder))} && {command} server")
        assert "package.json or requirements.txt" in refusal, refusal


def free_port_pair() -> int:
    """Returns the first of two ports, below those that the system assigns to other tests."""
    for port in random.sample(range(20_000, 30_000, 2), 100):
        with (
            suppress(OSError),
            socket.create_server(("127.0.0.1", port)),
            socket.create_server(("127.0.0.1", port + 1)),
        ):
            return port
    raise AssertionError("no two adjacent ports are free")


def check_corrected_reaction(copy: Copy) -> None:
    """Saving a correction delivers a waiting and a parked event. The shop must have a paid and an unpaid order."""
    [source] = copy.folder.glob("server.*")
    correct = source.read_text()
    source.write_text(correct.replace(*BROKEN_HANDLERS[source.name]))
    # With another port at each start, the new URL of a subscription would end its backoff anyway.
    port = free_port_pair()
    token = (copy.folder / "leat-data/root-token").read_text()
    subscriptions = f"basins/{copy.kind.basin}/subscriptions"

    def call(method: str, path: str, body: object = None) -> Any:
        return send(method, f"http://127.0.0.1:{port + 1}/v1/{path}", body, {"authorization": f"Bearer {token}"})

    def failed_batch(name: str) -> Any:
        batch = call("GET", f"{subscriptions}/{name}").get("failed_batch")
        return batch if batch and batch.get("status") == 503 else None

    with copy.started(copy.kind.watch, PORT=str(port), SECONDS_TO_PAY="1") as url:
        check_basin_rule(copy, failure_of(call, "POST", "basins", {"basin": "shop"}))
        call("PATCH", f"{subscriptions}/mails", {"position": 0})
        wait_for("the failures", lambda: failed_batch("mails") and failed_batch("deadlines"))
        assert call("PATCH", f"{subscriptions}/mails", {"park": failed_batch("mails")["first"]})["parked_events"] == 1
        assert "Sold out" in front_page(url)

        source.write_text(correct)
        wait_for("the restart", lambda: (copy.folder / "log").read_text().count("The shop is open") > 1)
        wait_for("the cancellation", lambda: "1 free" in front_page(url))
        wait_for("the parked event", lambda: call("GET", f"{subscriptions}/mails")["parked_events"] == 0)


def check_basin_rule(copy: Copy, refusal: str) -> None:
    """The shop states the lengths of a basin's name that Leat states when it refuses one."""
    [(shortest, longest)] = re.findall(r"(\d+) (?:to|and) (\d+)", refusal)
    for file in [copy.folder / "README.md", *copy.folder.glob("services.*")]:
        assert f"a basin has {shortest} to {longest} " in file.read_text(), file
