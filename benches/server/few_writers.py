"""Measures commands that reach a few processes at random, on one stream of a simulated S3, and prints a table.

The processes take many requests at a time, and do not forward them to each other. A command reads the events of an
order, and appends one on a condition. Waiting pages are long polls for the events of one order each.
"""

import asyncio
import json
import random
import time
from functools import partial
from itertools import count

from benches.harness.history import LIKE_A_FUNCTION
from benches.harness.loads import Figures, Latencies
from benches.harness.servers import Deployment, OverloadError, Server
from benches.harness.table import Load, options, print_table
from benches.harness.tagged import STREAM, append_event, read_tag

WARM_UP_SECONDS, SECONDS = 4, 20
WATCHED_ORDER = "page:0"


class Shop:
    """Sends each request to a random process."""

    def __init__(self, servers: list[Server]) -> None:
        self.servers = servers
        self.random = random.Random(1)
        self.orders = count()
        self.failures = 0
        # By the position of an event of the watched order: when its command began, and when its page had it.
        self.began: dict[int, float] = {}
        self.shown: dict[int, float] = {}

    def server(self) -> Server:
        return self.random.choice(self.servers)

    async def command(self, order: str) -> int:
        """Returns the position of the new event."""
        _, head = await read_tag(self.server(), order)
        return await append_event(self.server(), order, head)

    async def sell(self, rate: int, seconds: int) -> Latencies:
        """Sends commands for new orders at random times, however long they take."""
        latencies = Latencies()

        async def order() -> None:
            try:
                await latencies.measure(self.command(f"order:{next(self.orders)}"))
            except OverloadError:
                self.failures += 1

        arrival = time.monotonic()
        end = arrival + seconds
        async with asyncio.TaskGroup() as commands:
            while arrival < end:
                await asyncio.sleep(arrival - time.monotonic())
                commands.create_task(order())
                arrival += self.random.expovariate(rate)
        return latencies

    async def show_page(self, order: str) -> None:
        after = 0
        while True:
            page = json.loads(await self.server().request(f"{STREAM}/events?tag={order}&after={after}&wait=20"))
            for event in page["events"]:
                self.shown[event["position"]] = time.monotonic()
            after = page["head"]

    async def change_watched_order(self) -> None:
        while True:
            began = time.monotonic()
            self.began[await self.command(WATCHED_ORDER)] = began
            await asyncio.sleep(began + 1 - time.monotonic())

    def page_delays(self) -> Latencies:
        positions = self.began.keys() & self.shown.keys()
        return Latencies((self.shown[position] - self.began[position]) * 1000 for position in positions)


async def sale(deployment: Deployment, processes: int, rate: int, pages: int = 0) -> Figures:
    servers = [await deployment.start(*LIKE_A_FUNCTION)]
    servers += [await deployment.add_server(*LIKE_A_FUNCTION) for _ in range(processes - 1)]
    await append_event(servers[0], "opening")
    shop = Shop(servers)
    await shop.sell(rate, WARM_UP_SECONDS)

    async with asyncio.TaskGroup() as group:
        beside = [group.create_task(shop.show_page(f"page:{page}")) for page in range(pages)]
        if pages:
            beside.append(group.create_task(shop.change_watched_order()))
        await asyncio.sleep(1)
        await deployment.dollars()
        commands = await shop.sell(rate, SECONDS)
        dollars = await deployment.dollars()
        for task in beside:
            task.cancel()
    return {
        **commands.figures("command"),
        **shop.page_delays().figures("from a command to its page"),
        "failed commands": shop.failures,
        "$ per million commands": dollars / max(1, len(commands)) * 1e6,
    }


LOADS = {
    f"{processes}-at-{rate}": Load("S3", partial(sale, processes=processes, rate=rate))
    for rate in (20, 100)
    for processes in (1, 2, 4)
} | {"pages": Load("S3", partial(sale, processes=4, rate=100, pages=100))}


if __name__ == "__main__":
    print_table(LOADS, options(__doc__, LOADS).parse_args())
