"""Follows a Durable Stream with each token on stdin, in the live mode in the argument. See ../revocation.rs."""

import os
import sys

from durable_streams import DurableStreamError, stream
from httpx import RemoteProtocolError

URL = os.environ["LEAT_URL"] + "/v1/stream/s"

for line in sys.stdin:
    headers = {"authorization": "Bearer " + line.strip()}
    try:
        with stream(URL, offset="-1", live=sys.argv[1], headers=headers) as response:
            for message in response.iter_json():
                print(message, flush=True)
        print("ended", flush=True)
    except (DurableStreamError, RemoteProtocolError):
        print("failed", flush=True)
