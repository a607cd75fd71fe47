"""Creates the stream of the shop and its subscriptions. Run it with each deployment."""

import asyncio
from argparse import ArgumentParser
from datetime import timedelta

from reactions import subscribe
from services import shop


async def open_shop(receiver: str, seconds_to_pay: int) -> None:
    async with shop:
        await shop.set_up()
        await subscribe(shop, receiver, timedelta(seconds=seconds_to_pay))


if __name__ == "__main__":
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("receiver", help="the URL of the route /hook, or the name of a queue")
    parser.add_argument("seconds_to_pay", type=int)
    asyncio.run(open_shop(**vars(parser.parse_args())))
