"""Runs the Python SDK of S2: protobuf requests and sessions over HTTP/2.

Reads S2_ACCOUNT_ENDPOINT, S2_BASIN_ENDPOINT and S2_ACCESS_TOKEN. After it prints "replace the server", the test starts
another server on the same store and then writes a line to stdin.
"""

import asyncio
import os
import sys
import time
import uuid
from urllib.request import Request, urlopen

from s2_sdk import (
    S2,
    AccessTokenScope,
    AccountMetricSet,
    AppendInput,
    BasinConfig,
    BasinMetricSet,
    Batching,
    CommandRecord,
    Compression,
    Encryption,
    Endpoints,
    EnsureStatus,
    ExactMatch,
    FencingTokenMismatchError,
    MetricUnit,
    Operation,
    PrefixMatch,
    ReadLimit,
    ReadUnwrittenError,
    Record,
    S2ServerError,
    SeqNum,
    SeqNumMismatchError,
    StreamConfig,
    StreamMetricSet,
    TailOffset,
    TimeseriesInterval,
    Timestamp,
)
from steps import STEPS, finish, reported, step

WATCHDOG_S = 120
WAIT_S = 20
# The time that an idle session needs to notice that its server is gone, and to reconnect.
RECONNECT_S = 1
# The time after which a trim has taken effect.
TRIM_DELAY_S = 10.2
PIPELINED = 200
KEY = bytes(range(32))

BASIN = f"python-{uuid.uuid4().hex[:12]}"
STREAM = "orders/42 – größer"


def client(token=os.environ["S2_ACCESS_TOKEN"], **options):
    endpoints = Endpoints(os.environ["S2_ACCOUNT_ENDPOINT"], os.environ["S2_BASIN_ENDPOINT"])
    return S2(token, endpoints=endpoints, **options)


def batch(*bodies, **conditions):
    return AppendInput(records=[Record(body=body.encode()) for body in bodies], **conditions)


async def refused(awaitable, error, **expected):
    """Asserts that the awaitable raises this error with these attributes."""
    try:
        await asyncio.wait_for(awaitable, WAIT_S)
    except error as raised:
        for name, value in expected.items():
            assert getattr(raised, name) == value, (name, getattr(raised, name), value)
        return
    raise AssertionError(f"no {error.__name__}")


async def read_all(session):
    async with session:
        return [record async for read in session for record in read.records]


async def read_some(session, count):
    """The next records, at least so many."""
    records = []
    async for read in session:
        records += read.records
        if len(records) >= count:
            break
    return records


async def settled(tickets):
    async def outcome(ticket):
        return await ticket

    return await asyncio.wait_for(asyncio.gather(*map(outcome, tickets), return_exceptions=True), WAIT_S)


def seq_nums(records):
    return [record.seq_num for record in records]


def bodies(records):
    return [record.body.decode() for record in records]


def span(start, end):
    return list(range(start, end))


# Basins and streams.


@step("create a basin, ensure it, and list it")
async def _(s2, stream):
    created = await s2.create_basin(BASIN, config=BasinConfig(default_stream_config=StreamConfig(retention_policy=86_400)))
    assert created.name == BASIN
    await refused(s2.create_basin(BASIN), S2ServerError, status_code=409, code="resource_already_exists")
    ensured = await s2.ensure_basin(BASIN, config=BasinConfig(create_stream_on_append=True))
    assert ensured.status == EnsureStatus.CONFIG_UPDATED, ensured
    assert [info.name async for info in s2.list_all_basins(prefix=BASIN)] == [BASIN]


@step("reconfigure the basin")
async def _(s2, stream):
    config = await s2.reconfigure_basin(BASIN, config=BasinConfig(create_stream_on_append=False))
    assert not config.create_stream_on_append
    assert await s2.get_basin_config(BASIN) == config


@step("create a stream, ensure it, and read its configuration")
async def _(s2, stream):
    basin = s2.basin(BASIN)
    assert (await basin.create_stream(STREAM)).name == STREAM
    assert (await basin.ensure_stream("kept", config=StreamConfig(storage_class="express"))).status == EnsureStatus.CREATED
    assert (await basin.ensure_stream("kept", config=StreamConfig(storage_class="express"))).status == EnsureStatus.CONFIG_UNCHANGED
    assert (await basin.get_stream_config("kept")).storage_class == "express"
    config = await basin.reconfigure_stream("kept", config=StreamConfig(retention_policy="infinite"))
    assert config.retention_policy == "infinite"
    assert [info.name async for info in basin.list_all_streams()] == ["kept", STREAM]


@step("there is a default location, and it is listed")
async def _(s2, stream):
    default = await s2.get_default_location()
    assert default.name in [location.name for location in await s2.list_locations()]


# Unary calls.


@step("an empty stream has its tail at 0, and reading there is a 416")
async def _(s2, stream):
    assert (await stream.check_tail()).seq_num == 0
    await refused(stream.read(start=SeqNum(0)), ReadUnwrittenError, status_code=416)


@step("append, and read by sequence number, tail offset and timestamp")
async def _(s2, stream):
    record = Record(body=b"\x00\xff", headers=[(b"kind", b"\xc8"), (b"kind", b"")])
    ack = await stream.append(AppendInput(records=[record, Record(body=b"two")], match_seq_num=0))
    assert (ack.start.seq_num, ack.end.seq_num, ack.tail.seq_num) == (0, 2, 2)
    records = (await stream.read(start=SeqNum(0))).records
    assert records[0].body == b"\x00\xff" and records[0].headers == record.headers
    assert seq_nums((await stream.read(start=TailOffset(1))).records) == [1]
    late = (await stream.read(start=Timestamp(records[1].timestamp))).records
    assert 1 in seq_nums(late)


@step("a failed condition returns the current value")
async def _(s2, stream):
    await refused(stream.append(batch("late", match_seq_num=0)), SeqNumMismatchError, expected_seq_num=2)
    await refused(stream.append(batch("theirs", fencing_token="x")), FencingTokenMismatchError, expected_fencing_token="")


# Metrics.


@step("all sets of metrics show what was done")
async def _(s2, stream):
    now = int(time.time())
    period = {"start": now - 3_600, "end": now}
    for metrics in AccountMetricSet:
        assert await s2.account_metrics(set=metrics, **period), metrics
    active = await s2.account_metrics(set=AccountMetricSet.ACTIVE_BASINS, **period)
    assert BASIN in active[0].values, active
    for metrics in BasinMetricSet:
        assert await s2.basin_metrics(BASIN, set=metrics, **period), metrics
    appends = await s2.basin_metrics(BASIN, set=BasinMetricSet.APPEND_OPS, interval=TimeseriesInterval.HOUR, **period)
    assert [(series.name, sum(value for _, value in series.values)) for series in appends] == [("standard", 1)], appends
    [size] = await s2.stream_metrics(BASIN, STREAM, set=StreamMetricSet.STORAGE, **period)
    assert (size.unit, size.values[-1][1]) == (MetricUnit.BYTES, 34), size
    day = 86_400
    for start, end in [(now, now - 60), (now, now + 600), (now - 91 * day, now)]:
        invalid = s2.basin_metrics(BASIN, set=BasinMetricSet.STORAGE, start=start, end=end)
        await refused(invalid, S2ServerError, status_code=422, code="invalid")


# Append sessions.


@step("pipelined inputs are acknowledged in order")
async def _(s2, stream):
    async with stream.append_session() as session:
        tickets = [await session.submit(batch(f"a{index}", f"b{index}")) for index in range(PIPELINED)]
        acks = await settled(tickets)
    assert [ack.start.seq_num for ack in acks] == list(range(2, 402, 2))
    assert all(ack.end.seq_num == ack.start.seq_num + 2 <= ack.tail.seq_num for ack in acks)


@step("a refused input ends the session, and later inputs are not stored")
async def _(s2, stream):
    session = stream.append_session()
    inputs = [batch("good", match_seq_num=402), batch("late", match_seq_num=0), batch("after")]
    good, late, after = await settled([await session.submit(given) for given in inputs])
    assert good.start.seq_num == 402, good
    assert isinstance(late, SeqNumMismatchError) and late.expected_seq_num == 403, late
    assert isinstance(after, Exception), after
    await refused(session.close(), SeqNumMismatchError)
    assert (await stream.check_tail()).seq_num == 403


@step("a fence in a session applies to the inputs after it")
async def _(s2, stream):
    session = stream.append_session()
    fence = AppendInput(records=[CommandRecord.fence("writer-1")])
    inputs = [fence, batch("mine", fencing_token="writer-1"), batch("theirs", fencing_token="writer-2")]
    first, mine, theirs = await settled([await session.submit(given) for given in inputs])
    assert (first.start.seq_num, mine.start.seq_num) == (403, 404)
    assert isinstance(theirs, FencingTokenMismatchError) and theirs.expected_fencing_token == "writer-1", theirs
    await refused(session.close(), FencingTokenMismatchError)


@step("a producer batches single records")
async def _(s2, stream):
    async with stream.producer(match_seq_num=405, batching=Batching(max_records=100)) as producer:
        acks = await settled([await producer.submit(Record(body=f"p{index}".encode())) for index in range(1_500)])
    assert [ack.seq_num for ack in acks] == span(405, 1_905)


@step("batches of the largest size go through one session")
async def _(s2, stream):
    await s2.basin(BASIN).create_stream("large")
    large = s2.basin(BASIN).stream("large")
    given = [bytes([index]) * ((1 << 20) - 8) for index in range(8)]
    async with large.append_session() as session:
        await settled([await session.submit(AppendInput(records=[Record(body=body)])) for body in given])
    records = await read_all(large.read_session(start=SeqNum(0), limit=ReadLimit(count=8)))
    assert [record.body for record in records] == given


@step("frames and bodies can be compressed with zstd and gzip in both directions")
async def _(s2, stream):
    await s2.basin(BASIN).create_stream("zipped")
    for at, compression in enumerate([Compression.ZSTD, Compression.GZIP]):
        async with client(compression=compression) as other:
            zipped = other.basin(BASIN).stream("zipped")
            given = [f"{index}:{'x' * 1_000}" for index in range(100)]
            await zipped.append(batch(*given))
            async with zipped.append_session() as session:
                await (await session.submit(batch(*given)))
            start = SeqNum(200 * at)
            assert bodies((await zipped.read(start=start, limit=ReadLimit(count=100))).records) == given
            assert bodies(await read_all(zipped.read_session(start=start, limit=ReadLimit(count=200)))) == given + given


@step("a session on a missing stream is refused")
async def _(s2, stream):
    missing = s2.basin(BASIN).stream("none")
    session = missing.append_session()
    (outcome,) = await settled([await session.submit(batch("x"))])
    assert isinstance(outcome, S2ServerError) and outcome.code == "stream_not_found", outcome
    await refused(session.close(), S2ServerError, code="stream_not_found")
    reading = read_all(missing.read_session(start=SeqNum(0)))
    await refused(reading, S2ServerError, status_code=404, code="stream_not_found")


@step("a session creates its stream with create_stream_on_append")
async def _(s2, stream):
    await s2.reconfigure_basin(BASIN, config=BasinConfig(create_stream_on_append=True))
    demand = s2.basin(BASIN).stream("on-demand")
    async with demand.append_session(stream_config=StreamConfig(retention_policy=3_600)) as session:
        assert (await (await session.submit(batch("first")))).start.seq_num == 0
    assert (await s2.basin(BASIN).get_stream_config("on-demand")).retention_policy == 3_600
    await s2.reconfigure_basin(BASIN, config=BasinConfig(create_stream_on_append=False))


# Read sessions.


@step("a session without a wait reads to the tail and ends")
async def _(s2, stream):
    records = await read_all(stream.read_session(start=SeqNum(0), wait=0))
    assert seq_nums(records) == span(0, 1_905)
    assert bodies(records[2:6]) == ["a0", "b0", "a1", "b1"]


@step("a session ends at its limits of records and bytes")
async def _(s2, stream):
    counted = await read_all(stream.read_session(start=SeqNum(10), limit=ReadLimit(count=1_200)))
    assert seq_nums(counted) == span(10, 1_210)
    limit = ReadLimit(bytes=3 * (8 + len("a0")))
    assert seq_nums(await read_all(stream.read_session(start=SeqNum(2), limit=limit))) == [2, 3, 4]


@step("command records can be read or skipped")
async def _(s2, stream):
    limit = ReadLimit(count=2)
    records = await read_all(stream.read_session(start=SeqNum(403), limit=limit))
    assert [record.is_command_record() for record in records] == [True, False]
    assert bodies(records) == ["writer-1", "mine"]
    data = await read_all(stream.read_session(start=SeqNum(403), limit=limit, ignore_command_records=True))
    assert seq_nums(data) == [404]


@step("a start beyond the tail, or at the tail without waiting, is a 416")
async def _(s2, stream):
    reading = read_all(stream.read_session(start=SeqNum(5_000)))
    await refused(reading, ReadUnwrittenError, status_code=416)
    reading = read_all(stream.read_session(start=SeqNum(1_905), limit=ReadLimit(count=1)))
    await refused(reading, ReadUnwrittenError, status_code=416)


@step("a clamped start waits at the tail and ends without records")
async def _(s2, stream):
    session = stream.read_session(start=SeqNum(5_000), clamp_to_tail=True, wait=1)
    assert await asyncio.wait_for(read_all(session), WAIT_S) == []


@step("a session catches up and follows")
async def _(s2, stream):
    async with stream.read_session(start=SeqNum(1_903)) as reading:
        following = asyncio.create_task(read_some(reading, 5))
        assert (await asyncio.wait_for(reading.caught_up(), WAIT_S)).seq_num == 1_905
        async with stream.append_session() as session:
            for body in ["f0", "f1", "f2"]:
                await (await session.submit(batch(body)))
        seen = await asyncio.wait_for(following, WAIT_S)
    assert bodies(seen) == ["p1498", "p1499", "f0", "f1", "f2"]


@step("a trim in a session removes the records before it")
async def _(s2, stream):
    async with stream.append_session() as session:
        await (await session.submit(AppendInput(records=[CommandRecord.trim(1_908)])))
    await asyncio.sleep(TRIM_DELAY_S)
    assert seq_nums(await read_all(stream.read_session(start=SeqNum(0), wait=0))) == [1_908]


# Encryption.


@step("encrypted records need their key, in every kind of call")
async def _(s2, stream):
    for cipher in Encryption:
        name = f"{BASIN}-{cipher.value}"
        await s2.create_basin(name, config=BasinConfig(stream_cipher=cipher))
        assert (await s2.get_basin_config(name)).stream_cipher == cipher
        basin = s2.basin(name)
        assert (await basin.create_stream("s")).cipher == cipher
        assert [info.cipher async for info in basin.list_all_streams()] == [cipher]
        secret = basin.stream("s", encryption_key=KEY)
        await secret.append(AppendInput(records=[CommandRecord.fence("mine"), Record(body=b"unary")]))
        async with secret.append_session() as session:
            await settled([await session.submit(batch("session", fencing_token="mine"))])
        async with secret.producer(fencing_token="mine") as producer:
            await settled([await producer.submit(Record(body=b"producer"))])
        wanted = ["mine", "unary", "session", "producer"]
        assert bodies((await secret.read(start=SeqNum(0))).records) == wanted
        assert bodies(await read_all(secret.read_session(start=SeqNum(0), wait=0))) == wanted
        for other, code in [
            (basin.stream("s"), "bad_header"),
            (basin.stream("s", encryption_key=bytes(32)), "decryption_failed"),
        ]:
            await refused(other.read(start=SeqNum(1)), S2ServerError, status_code=400, code=code)
            reading = read_all(other.read_session(start=SeqNum(1), wait=0))
            await refused(reading, S2ServerError, status_code=400, code=code)
        await refused(basin.stream("s").append(batch("x")), S2ServerError, status_code=400, code="bad_header")
        assert (await basin.stream("s").check_tail()).seq_num == 4
        await s2.delete_basin(name)


@step("an access token permits only what its scope contains")
async def _(s2, stream):
    scope = AccessTokenScope(
        basins=ExactMatch(BASIN), streams=PrefixMatch(""), ops=[Operation.READ, Operation.CHECK_TAIL]
    )
    token = await s2.issue_access_token("python", scope=scope)
    assert [info.id async for info in s2.list_all_access_tokens(prefix="python")] == ["python"]
    async with client(token) as reader:
        readable = reader.basin(BASIN).stream(STREAM)
        assert (await readable.check_tail()).seq_num == (await stream.check_tail()).seq_num
        await refused(readable.append(batch("x")), S2ServerError, status_code=403, code="permission_denied")
        await s2.revoke_access_token("python")
        await refused(readable.check_tail(), S2ServerError, status_code=401, code="authn")


# Another server.


@step("open sessions continue when the server is replaced")
async def _(s2, stream):
    async with stream.read_session(start=SeqNum(1_909)) as reading, stream.append_session() as session:
        following = asyncio.create_task(read_some(reading, 3))
        await (await session.submit(batch("before", match_seq_num=1_909)))
        print("replace the server", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        # If an input is submitted while the idle session reconnects, this SDK may never send it.
        await asyncio.sleep(RECONNECT_S)
        for index, body in enumerate(["after", "later"]):
            ticket = await session.submit(batch(body, match_seq_num=1_910 + index))
            (ack,) = await settled([ticket])
            assert not isinstance(ack, Exception) and ack.start.seq_num == 1_910 + index, ack
        seen = await asyncio.wait_for(following, WAIT_S)
    assert seq_nums(seen) == span(1_909, 1_912)
    assert bodies(seen) == ["before", "after", "later"]


@step("a feed is read and followed like a stream")
async def _(s2, stream):
    headers = {"authorization": f"Bearer {os.environ['S2_ACCESS_TOKEN']}", "content-type": "application/json"}
    settings = b'{"history":false,"retention_policy":{"infinite":{}}}'
    enable = Request(f"{os.environ['LEAT_URL']}/v1/basins/{BASIN}/feed", settings, headers, method="PUT")
    (await asyncio.to_thread(urlopen, enable)).close()
    feed = s2.basin(BASIN).stream("$all")
    await stream.append(batch("read"))
    (event,) = (await feed.read(start=SeqNum(0))).records
    assert (event.body, dict(event.headers)[b"leat-stream"]) == (b"read", STREAM.encode())
    async with feed.read_session(start=SeqNum(1)) as session:
        following = asyncio.create_task(read_some(session, 1))
        await asyncio.wait_for(session.caught_up(), WAIT_S)
        await stream.append(batch("followed"))
        assert bodies(await asyncio.wait_for(following, WAIT_S)) == ["followed"]


# The end.


@step("deleting the stream ends its read sessions")
async def _(s2, stream):
    session = stream.read_session(start=TailOffset(0))
    following = asyncio.create_task(read_all(session))
    await asyncio.wait_for(session.caught_up(), WAIT_S)
    await s2.basin(BASIN).delete_stream(STREAM)
    await refused(following, S2ServerError, status_code=404, code="stream_not_found")


@step("a deleted basin disappears")
async def _(s2, stream):
    await s2.delete_basin(BASIN)
    await refused(s2.get_basin_config(BASIN), S2ServerError, status_code=404, code="basin_not_found")


async def main():
    async with client() as s2:
        stream = s2.basin(BASIN).stream(STREAM)
        for number, (name, body) in enumerate(STEPS, 1):
            with reported(number, name):
                await body(s2, stream)
    finish()


asyncio.run(asyncio.wait_for(main(), WATCHDOG_S))
