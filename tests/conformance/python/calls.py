"""Requests and expected failures in the tests of deployments."""

import json
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

from stack import Failure

opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def send(method: str, url: str, body: object, headers: dict[str, str]) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"content-type": "application/json"} | headers, method=method)
    try:
        with opener.open(request, timeout=120) as response:
            return json.loads(response.read().strip() or "null")
    except urllib.error.HTTPError as error:
        raise Failure(f"{method} {url}: {error.code} {error.read().decode()}") from None


def failure_of(action: Callable[..., object], *arguments: object) -> str:
    try:
        action(*arguments)
    except Failure as failure:
        return str(failure)
    raise AssertionError(f"{action.__name__} has succeeded")
