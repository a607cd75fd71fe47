"""A relay on loopback that puts a server at a distance, without limiting the bandwidth."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

CHUNK_BYTES = 1 << 20


@asynccontextmanager
async def at_distance(host: str, port: int, round_trip_seconds: float) -> AsyncIterator[int]:
    """Yields the port of the relay. Only requests wait, because the timers of asyncio have whole milliseconds."""

    async def join(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(host, port)
        await asyncio.gather(forward(reader, far_writer, round_trip_seconds), forward(far_reader, writer, 0))

    async with await asyncio.start_server(join, "127.0.0.1", 0) as relay:
        yield relay.sockets[0].getsockname()[1]


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while chunk := await reader.read(CHUNK_BYTES):
            loop.call_later(seconds, writer.write, chunk)
    loop.call_later(seconds, writer.close)
