"""Follows a Durable Stream with each token on stdin. See ../revocation.rs.

It uses long polls, as the manual advises: with server-sent events, this client never reconnects.
"""

import os
import sys

from durable_streams import DurableStreamError, stream

URL = os.environ["LEAT_URL"] + "/v1/stream/s"

for line in sys.stdin:
    headers = {"authorization": "Bearer " + line.strip()}
    try:
        with stream(URL, offset="-1", live="long-poll", headers=headers) as response:
            for message in response.iter_json():
                print(message, flush=True)
        print("ended", flush=True)
    except DurableStreamError:
        print("failed", flush=True)
