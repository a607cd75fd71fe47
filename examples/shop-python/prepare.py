"""Prepares Leat for the shop. Only this needs the root token, and it can be repeated."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from urllib.parse import quote
from uuid import uuid4

import httpx2
from leat_events import LeatError

from reactions import subscribe
from services import BASIN, STREAM, connect

TIMEOUT_SECONDS = 30

SCOPE = {
    "basins": {"exact": BASIN},
    "streams": {"exact": STREAM},
    "ops": ["read", "append"],
    "erase": True,
}

Token = dict[str, Any]
"""It has the fields `id`, `token` and `scope`."""


@dataclass
class Leat:
    url: str
    root_token: str = field(repr=False)

    async def create_stream(self) -> None:
        async with connect(self.url, self.root_token) as shop:
            await shop.set_up()
        await self.call("PUT", f"basins/{BASIN}/protection", {"protected": True, "allows_erasure": True})

    async def subscribe(self, receiver: str, seconds_to_pay: float) -> None:
        async with connect(self.url, self.root_token) as shop:
            await subscribe(shop, receiver, timedelta(seconds=seconds_to_pay))

    async def retry_failed_events(self) -> None:
        """Gives corrected reactions their events at once: it resends parked events, and any change ends the backoff."""
        path = f"basins/{BASIN}/subscriptions"
        response = await self.call("GET", path)
        for subscription in response.json()["subscriptions"]:
            await self.call("PATCH", f"{path}/{subscription['name']}", {"resend": "all"})

    async def issue_token(self, use: str) -> Token:
        token = {"id": f"{BASIN}:{use}-{uuid4()}", "scope": SCOPE}
        response = await self.call("POST", "access-tokens", token)
        return token | {"token": response.json()["access_token"]}

    async def ensure_token(self, stored: Token, store: Callable[[Token], None]) -> None:
        """Replaces the stored token if it is missing, was revoked, or has another scope. Revokes all earlier ones."""
        response = await self.call("GET", f"access-tokens?prefix={BASIN}:deployed-")
        earlier = [token["id"] for token in response.json()["access_tokens"]]
        if stored.get("id") in earlier and stored.get("scope") == SCOPE:
            earlier.remove(stored["id"])
        else:
            store(await self.issue_token("deployed"))
        for token_id in earlier:
            await self.call("DELETE", f"access-tokens/{quote(token_id, safe='')}")

    async def call(self, method: str, path: str, body: object = None) -> httpx2.Response:
        headers = {"authorization": f"Bearer {self.root_token}"}
        # A proxy that the environment names could not reach a Leat on this machine.
        async with httpx2.AsyncClient(base_url=self.url, timeout=TIMEOUT_SECONDS, trust_env=False) as http:
            try:
                response = await http.request(method, f"v1/{path}", headers=headers, json=body)
            except httpx2.TransportError as error:
                raise LeatError(f"Leat has not answered {method} {path}: {error!r}") from error
        if not response.is_success:
            status = response.status_code
            raise LeatError(f"Leat has answered {method} {path} with {status}: {response.text}", status)
        return response
