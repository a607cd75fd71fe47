"""Requests to a deployment, and the failures that all checks report."""

from __future__ import annotations

import http.client
import json
import socket
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult

TIMEOUT_SECONDS = 30
RECORD_BYTES = 300
RECORDS = "/streams/smoke/records"


class Failure(Exception):
    """The text says what has failed."""


class UnexpectedStatus(Failure):
    """A response has another status than it should."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


def check(is_right: bool, what: str, found: object) -> None:
    if not is_right:
        raise Failure(f"expected {what}, but got {str(found)[:300]}")


@dataclass(frozen=True)
class Target:
    """The deployment to check."""

    url: SplitResult
    # Empty if none is required.
    token: str
    # What to do if the token is refused.
    token_advice: str
    # The log group with the causes of server errors. It is empty if it is unknown.
    log_group: str = ""
    # Whether the address is known to be a Function URL.
    is_function_url: bool = False


@dataclass(frozen=True)
class RawBody:
    """A request body that is sent as it is, instead of being encoded as JSON."""

    data: bytes
    # The value of `content-encoding`. It is empty if the data is not compressed.
    coding: str = ""


class Client:
    """One connection, which stays open between requests."""

    def __init__(self, target: Target, basin: str) -> None:
        url = target.url
        connect = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
        self.connection = connect(url.netloc, timeout=TIMEOUT_SECONDS)
        self.target, self.url = target, url
        self.response_headers = http.client.HTTPMessage()
        self.headers = {"s2-basin": basin, "content-type": "application/json"}
        if target.token:
            self.headers["authorization"] = f"Bearer {target.token}"

    def send(
        self, method: str, path: str, status: int, body: object = None, accept: str = "*/*", coding: str = "identity"
    ) -> bytes:
        path = f"{self.url.path.rstrip('/')}/v1{path}"
        headers = self.headers | {"accept": accept, "accept-encoding": coding}
        data: bytes | None
        if isinstance(body, RawBody):
            data = body.data
            if body.coding:
                headers["content-encoding"] = body.coding
        else:
            data = None if body is None else json.dumps(body).encode()
        try:
            self.connection.request(method, path, data, headers)
            response = self.connection.getresponse()
            answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Failure(f"no answer from {self.url.netloc} to {method} {path}: {error}") from None
        self.response_headers = response.headers
        if response.status != status:
            advice = f". {self.target.token_advice}" if response.status == 401 else ""
            if response.status >= 500 and self.target.log_group:
                advice = f". Look for the cause in the log group {self.target.log_group}, which `sam logs` prints"
            text = answer[:2000].decode(errors="replace").strip()
            if text.startswith("<"):
                text = response.headers.get("lambda-web-error-type", "an error page that is not from Leat")
            message = f"{method} {path} has answered {response.status} instead of {status}: {text}{advice}"
            raise UnexpectedStatus(message, response.status)
        return answer

    def environment(self) -> str:
        """Identifies the environment of a Web Function that has sent the last response."""
        return self.response_headers.get("lambda-web-logstream", "")

    def interrupt(self) -> None:
        """Ends a request for which another thread waits."""
        with suppress(OSError):
            if self.connection.sock:
                self.connection.sock.shutdown(socket.SHUT_RDWR)

    def call(self, method: str, path: str, status: int, body: object = None) -> Any:
        answer = self.send(method, path, status, body)
        try:
            return json.loads(answer)
        except ValueError:
            raise Failure(
                f"the answer to {method} {path} is not JSON: {answer[:100]!r}. Is this the URL of Leat?"
            ) from None


def tally(counts: Counter[str]) -> str:
    return "; ".join(f"{count} x {what}" for what, count in counts.most_common()) or "none"
