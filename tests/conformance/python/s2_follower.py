"""Follows a stream with each token on stdin. See ../revocation.rs."""

import asyncio
import os
import sys

from s2_sdk import S2, Endpoints, S2Error, SeqNum

URL = os.environ["LEAT_URL"]


async def follow(token):
    async with S2(token, endpoints=Endpoints(URL, URL)) as s2:
        stream = s2.basin("test-basin").stream("s")
        async for batch in stream.read_session(start=SeqNum(0)):
            for record in batch.records:
                print(record.body.decode(), flush=True)


for line in sys.stdin:
    try:
        asyncio.run(follow(line.strip()))
        print("ended", flush=True)
    except S2Error:
        print("failed", flush=True)
