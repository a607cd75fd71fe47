"""Measures queries, conditions and the index of events on a simulated S3, and prints a table. Needs Linux.

Leat keeps all orders in one stream, and s2-lite has a stream for each. The simulated S3 holds 400 bytes an event in
memory.
"""

import asyncio
import random
import statistics
import time
from collections import Counter
from functools import partial
from itertools import count

from benches.applications.batches import batches
from benches.applications.erasure import erasure
from benches.harness.history import LIKE_A_FUNCTION, history
from benches.harness.loads import Figures, Latencies, Layout, StreamForEachOrder, place_orders
from benches.harness.servers import ConditionError, Deployment, OverloadError, Server
from benches.harness.table import Load, options, positive, print_table, program
from benches.harness.tagged import EVENTS_OF_TAG, STREAM, OneStream, append_event, new_event

MAX_AGE = "&max_age_ms=1000"
EVENTS_DEFAULT, EVENTS_MIN = 1_000_000, 10_000


async def start_with_events(deployment: Deployment, events: int, batch: int, *flags: str) -> Server:
    """Starts a server whose stream has an index and earlier events."""
    server = await deployment.start(*flags)
    await deployment.set_latency(0)
    for first in range(0, events, batch):
        earlier = [new_event(f"earlier:{number // EVENTS_OF_TAG}") for number in range(first, first + batch)]
        await server.request(f"{STREAM}/events", {"events": earlier})
    await server.request(f"{STREAM}/index", b"", "PUT")
    await deployment.set_latency(1)
    return server


async def orders(deployment: Deployment, rate: int, seconds: int, layout: Layout) -> Figures:
    """Only Leat uses the layout."""
    return await place_orders(
        deployment, await deployment.start(), rate, seconds, layout if deployment.product.is_leat else None
    )


async def function_orders(deployment: Deployment) -> Figures:
    """Two commands a second. One of the 40 completes a segment, which overstates the index: usually one of 256 does."""
    server = await start_with_events(deployment, 1260, 20, *LIKE_A_FUNCTION)
    return await place_orders(deployment, server, 2 / EVENTS_OF_TAG, 20, OneStream())


async def conditional(deployment: Deployment, clients: int, seconds: int) -> Figures:
    """Each append is of a random kind: a record of S2 with the headers of an event, or an event whose tag must be
    new.
    """
    server = await start_with_events(deployment, 5000, 500)
    plain, checked, numbers = Latencies(), Latencies(), count()
    end = time.monotonic() + seconds

    async def client() -> None:
        while time.monotonic() < end:
            tag = f"order:{next(numbers)}"
            if random.random() < 0.5:
                await checked.measure(append_event(server, tag))
            else:
                event = new_event(tag)
                record = {
                    "headers": [["type", event["type"]], ["tag", tag], ["id", event["id"]]],
                    "body": event["data"],
                }
                await plain.measure(server.request(f"{STREAM}/records", {"records": [record]}))
            # Without a pause, all clients would arrive just after a commit.
            await asyncio.sleep(random.uniform(0, 0.1) if clients > 1 else 0)

    await asyncio.gather(*(client() for _ in range(clients)))
    ratio = {
        "conditional / plain, p50": statistics.median(checked) / statistics.median(plain),
        "appends": len(plain + checked),
    }
    return plain.figures("plain append") | checked.figures("conditional append") | ratio


async def processes(deployment: Deployment, flags: tuple[str, ...]) -> Figures:
    """32 processes with one client each append to one stream. Each client has its own tags, with five events each."""
    servers = [await start_with_events(deployment, 500, 500, *flags)]
    await deployment.set_latency(0)
    servers += [await deployment.add_server(*flags) for _ in range(31)]
    await deployment.set_latency(1)
    numbers = count()

    async def client(server: Server, end: float, appends: Latencies, errors: Counter[str]) -> None:
        while time.monotonic() < end:
            tag, after = f"order:{next(numbers)}", None
            try:
                for _ in range(EVENTS_OF_TAG):
                    if time.monotonic() < end:
                        after = await appends.measure(append_event(server, tag, after))
            except ConditionError:
                errors["refused"] += 1
            except OverloadError:
                errors["overloaded"] += 1

    errors: Counter[str] = Counter()
    # The first run warms the processes up. Its errors count.
    for seconds in (3, 10):
        await deployment.dollars()
        appends, start = Latencies(), time.monotonic()
        await asyncio.gather(*(client(server, start + seconds, appends, errors) for server in servers))
    return {
        "appends a second": len(appends) / (time.monotonic() - start),
        "failed conditions": errors["refused"],
        "failed by overload": errors["overloaded"],
        **appends.figures("append"),
        "$ per million appends": await deployment.dollars() / max(1, len(appends)) * 1e6,
    }


def loads(events: int) -> dict[str, Load]:
    return {
        "orders": Load("S3", partial(orders, rate=100, seconds=20, layout=OneStream())),
        "orders-x10": Load("S3", partial(orders, rate=1000, seconds=5, layout=OneStream()), seconds_max=60),
        "orders-function": Load("S3", function_orders, needs_leat=True),
        "max-age": Load("S3", partial(orders, rate=100, seconds=5, layout=OneStream(MAX_AGE))),
        "max-age-records": Load(
            "S3", partial(orders, rate=100, seconds=5, layout=StreamForEachOrder(MAX_AGE)), needs_leat=True
        ),
        "conditional": Load("S3", partial(conditional, clients=1, seconds=20), needs_leat=True),
        "conditional-busy": Load("S3", partial(conditional, clients=32, seconds=8), needs_leat=True),
        "functions": Load("S3", partial(processes, flags=LIKE_A_FUNCTION), needs_leat=True),
        "servers": Load("S3", partial(processes, flags=()), needs_leat=True),
        "history": Load("S3", partial(history, events=events), needs_leat=True, seconds_max=120 + events // 20_000),
        "batches": Load("S3", partial(batches, events=events), needs_leat=True, seconds_max=300 + events // 20_000),
        "erasure": Load("S3", partial(erasure, events=events), needs_leat=True, seconds_max=240 + events // 20_000),
        "history-x10": Load(
            "S3", partial(history, events=10 * events), needs_leat=True, seconds_max=120 + events // 2_000
        ),
    }


def main() -> None:
    parser = options(__doc__, loads(EVENTS_DEFAULT))
    parser.add_argument("--s2-lite", type=program, help="the binary `server` of the crate s2-lite")
    parser.add_argument(
        "--events",
        type=positive,
        default=EVENTS_DEFAULT,
        help="events of `history` and `batches`; `history-x10` has ten times as many",
    )
    arguments = parser.parse_args()
    if arguments.events < EVENTS_MIN:
        parser.error(f"--events must be at least {EVENTS_MIN}")
    print_table(loads(arguments.events), arguments, arguments.s2_lite)


if __name__ == "__main__":
    main()
