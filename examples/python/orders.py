"""Event-sourced orders in Leat, from the command line. README.md explains how to use it."""

import argparse
import asyncio
import json
import os
import random
import uuid
from urllib.request import Request, urlopen

from s2_sdk import (
    S2,
    AppendInput,
    BasinConfig,
    Endpoints,
    ReadUnwrittenError,
    Record,
    S2Error,
    S2ServerError,
    SeqNum,
    StreamConfig,
    TailOffset,
)

# A snapshot follows at the latest after this many records, so reading twice as many always finds one.
SNAPSHOT_EVERY = 50
ATTEMPTS_MAX = 20
NEW_ORDER = {"status": "new", "items": [], "cents": 0}
# The event of each command, and the states in which the command is possible.
COMMANDS = {
    "place": ("placed", ["new"]),
    "pay": ("paid", ["placed"]),
    "ship": ("shipped", ["paid"]),
    "scan": ("scanned", ["shipped"]),
    "deliver": ("delivered", ["shipped"]),
    "cancel": ("cancelled", ["placed", "paid"]),
}


class Rejected(Exception):
    """The command is not possible in the state of the order."""


def decide(order, command, details):
    """Returns the event of a command."""
    event, states = COMMANDS[command]
    if order["status"] not in states:
        raise Rejected(f"cannot {command} this order: it is {order['status']}")
    if command == "pay" and details.get("cents") != order["cents"]:
        raise Rejected(f"the order costs {order['cents']} cents")
    return {**details, "type": event}


def apply(order, event):
    """Returns the order after an event."""
    if event["type"] == "placed":
        cents = sum(item["quantity"] * item["cents"] for item in event["items"])
        return {"status": "placed", "items": event["items"], "cents": cents}
    return order if event["type"] == "scanned" else {**order, "status": event["type"]}


async def read(stream, start):
    """Reads up to 1,000 JSON values with their sequence numbers, and the sequence number after them."""
    try:
        records = (await stream.read(start=start)).records
    except ReadUnwrittenError as error:
        return [], error.tail.seq_num
    except S2ServerError as error:
        if error.code != "stream_not_found":
            raise
        return [], 0
    values = [(record.seq_num, json.loads(record.body)) for record in records if not record.is_command_record()]
    return values, records[-1].seq_num + 1


async def append(stream, *values, match_seq_num):
    records = [Record(body=json.dumps(value).encode()) for value in values]
    return await stream.append(AppendInput(records=records, match_seq_num=match_seq_num))


async def load(basin, order_id):
    """Reads an order from its last snapshot: its state, events by request, next position and age of the snapshot."""
    values, position = await read(basin.stream(f"order-{order_id}"), TailOffset(2 * SNAPSHOT_EVERY))
    order, events, since_snapshot = NEW_ORDER, {}, 0
    for seq_num, event in values:
        since_snapshot += 1
        if event["type"] == "snapshot":
            order, since_snapshot = event["order"], 0
        elif "request" in event:
            order = apply(order, event)
            events[event["request"]] = {**event, "seqNum": seq_num}
    return order, events, position, since_snapshot


async def execute(basin, order_id, request, command, details):
    """Executes a command once, however often it is called with the same request id."""
    for attempt in range(1, ATTEMPTS_MAX + 1):
        try:
            order, events, position, since_snapshot = await load(basin, order_id)
            if earlier := events.get(request):
                if earlier != {**details, **{name: earlier[name] for name in ("type", "request", "seqNum")}}:
                    raise Rejected("this request id belongs to a command with other details")
                return earlier
            event = {**decide(order, command, details), "request": request}
            values = [event]
            if since_snapshot >= SNAPSHOT_EVERY:
                values.append({"type": "snapshot", "order": apply(order, event)})
            await append(basin.stream(f"order-{order_id}"), *values, match_seq_num=position)
            return {**event, "seqNum": position}
        except S2Error as error:
            # Another command was faster, or nobody knows whether the event was stored. The next attempt finds out.
            if not is_worth_repeating(error) or attempt == ATTEMPTS_MAX:
                raise
            await asyncio.sleep(random.uniform(0, 0.02 * attempt))


def is_worth_repeating(error):
    return not isinstance(error, S2ServerError) or error.status_code in (412, 429) or error.status_code >= 500


def enable_feed(endpoint, token):
    """Feeds are not part of S2, so the SDK has no such request."""
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    url = f"{endpoint.rstrip('/')}/v1/basins/order-service/feed"
    urlopen(Request(url, b'{"history": true}', headers, method="PUT")).close()


async def overview(basin):
    """Returns all orders by their ids. It reads the whole feed; the TypeScript service stores its position."""
    orders, position, feed = {}, 0, basin.stream("$all")
    tail = (await feed.check_tail()).seq_num
    while position < tail:
        records = (await feed.read(start=SeqNum(position))).records
        first = records[0].seq_num if records else tail
        # After a restore, a feed begins at the time in microseconds.
        if first != position and (position > 0 or first < 10**15):
            raise RuntimeError(f"position {position} of the feed has expired")
        for record in records:
            headers = dict(record.headers)
            if b"leat-lost" in headers:
                raise RuntimeError(f"position {record.seq_num} of the feed was damaged")
            prefix, _, order_id = headers[b"leat-stream"].decode().partition("-")
            kind = headers[b"leat-type"] if prefix == "order" else None
            if kind in (b"lost", b"reference"):
                raise RuntimeError(f"the feed lacks the content of an event of order {order_id}")
            # Orders are erased as a whole, so an erased event must neither leave a row nor stop the list of the others.
            if kind in (b"created", b"deleted") or (kind and b"leat-erased" in headers):
                orders.pop(order_id, None)
            elif kind == b"record" and "request" in (event := json.loads(record.body)):
                orders[order_id] = apply(orders.get(order_id, NEW_ORDER), event)
        position = first + len(records)
    return orders


async def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=[*COMMANDS, "list"])
    parser.add_argument("order", nargs="?", help="id of the order")
    parser.add_argument("details", nargs="?", default="{}", type=json.loads, help="JSON object")
    parser.add_argument("--request", default=str(uuid.uuid4()), help="repeat a command with the id of its first attempt")
    arguments = parser.parse_args()

    endpoint = os.environ.get("LEAT_URL", "http://127.0.0.1:4437")
    token = os.environ.get("LEAT_TOKEN", "unused")
    async with S2(token, endpoints=Endpoints(endpoint, endpoint)) as s2:
        # Events are kept forever: without this setting, Leat deletes old records.
        streams = StreamConfig(retention_policy="infinite")
        config = BasinConfig(create_stream_on_append=True, default_stream_config=streams)
        await s2.ensure_basin("order-service", config=config)
        basin = s2.basin("order-service")
        if arguments.command == "list":
            enable_feed(endpoint, token)
            for order_id, order in (await overview(basin)).items():
                print(f"{order_id}  {order['status']}  {order['cents'] / 100:.2f}")
        elif arguments.order is None:
            parser.error("the id of the order is missing")
        else:
            request = f"{arguments.command} {arguments.request}"
            try:
                event = await execute(basin, arguments.order, request, arguments.command, arguments.details)
            except Rejected as error:
                parser.exit(1, f"{error}\n")
            print(json.dumps(event))


if __name__ == "__main__":
    asyncio.run(main())
