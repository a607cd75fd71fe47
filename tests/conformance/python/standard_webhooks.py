"""Verifies the call on stdin with the Python library of Standard Webhooks, and prints its payload."""

import json
import sys

from standardwebhooks import Webhook

call = json.load(sys.stdin.buffer)
print(json.dumps(Webhook(call["secret"]).verify(call["body"], call["headers"])))
