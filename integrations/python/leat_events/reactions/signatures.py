"""Checks that the request of a webhook is from Leat."""

import re
import time
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from ..common.turns import Turns
from ..errors import LeatError
from ..http.api import Api, Request

SIGNATURE = re.compile(r"t=([0-9]{1,12}),kid=([\w-]{1,200}),ed25519=([\w-]{86})", re.ASCII)
# Largest difference between the time of a signature and this clock.
SIGNATURE_AGE_SECONDS_MAX = 300
# A key that Leat has withdrawn stays valid here for this long.
KEYS_AGE_SECONDS_MAX = 300
# Anybody can send an unknown `kid`, which must not cause a request to Leat each time.
LOAD_PAUSE_SECONDS = 5


class Signatures:
    """Any number of threads or tasks may share it."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._turns = Turns(api.runtime)
        self._keys: dict[str, bytes] = {}
        self._loaded_at = 0.0
        self._attempted_at = 0.0
        self._failure: LeatError | None = None

    async def check(self, header: str | None, body: bytes) -> None:
        with needing_cryptography():
            from cryptography.exceptions import InvalidSignature
            from cryptography.hazmat.primitives.asymmetric import ed25519
        seconds, key_id, signature = parse(header)
        age = round(time.time()) - int(seconds)
        if abs(age) > SIGNATURE_AGE_SECONDS_MAX:
            raise refused(f"its signature is {abs(age)} seconds {'old' if age > 0 else 'ahead'}. Check the clocks")
        key = ed25519.Ed25519PublicKey.from_public_bytes(await self._key(key_id))
        try:
            key.verify(decode(signature), f"{seconds}.".encode() + body)
        except InvalidSignature:
            raise refused("its signature does not fit its body. Pass the body exactly as it has arrived") from None

    async def _key(self, key_id: str) -> bytes:
        if is_recent(self._loaded_at, KEYS_AGE_SECONDS_MAX) and (key := self._keys.get(key_id)):
            return key
        with ExitStack() as turn:
            await self._turns.take(["keys"], turn, self._api.timeout)
            if not is_recent(self._attempted_at, LOAD_PAUSE_SECONDS):
                await self._load()
            if self._failure:
                raise LeatError(f"The keys for signatures cannot be loaded. {self._failure}", code=self._failure.code)
            if key_id not in self._keys:
                raise refused(f"Leat does not publish its key {key_id}")
            return self._keys[key_id]

    async def _load(self) -> None:
        try:
            answer = await self._api.call(Request("GET", "stream/__ds/jwks.json", expects="keys"))
        except LeatError as error:
            self._failure = error
        else:
            self._keys = {key["kid"]: decode(key["x"]) for key in answer["keys"] if key.get("crv") == "Ed25519"}
            self._loaded_at = time.time()
            self._failure = None
        self._attempted_at = time.time()


@contextmanager
def needing_cryptography() -> Iterator[None]:
    """Explains a failed import. Only programs with webhooks need that package, so it is imported when it is used."""
    try:
        yield
    except ImportError as error:
        remedy = "Install it, or leat-events with the extra [webhooks]"
        raise ImportError(f"The signature of a webhook needs the package cryptography. {remedy}") from error


def is_recent(moment: float, seconds: float) -> bool:
    """It uses the wall clock, because the monotonic one can stand still while a function is frozen."""
    return 0 <= time.time() - moment < seconds


def parse(header: str | None) -> tuple[str, str, str]:
    """The time, the id of the key, and the signature."""
    if header is None:
        raise refused("it has no header webhook-signature")
    if header.startswith("v1,"):
        raise refused("it is signed for Standard Webhooks. Remove the secret of the subscription")
    found = SIGNATURE.fullmatch(header.strip())
    if not found:
        raise refused("its header webhook-signature is malformed")
    return found[1], found[2], found[3]


def decode(text: str) -> bytes:
    """Leat writes base64url without padding."""
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


def refused(why: str) -> LeatError:
    return LeatError(f"The request is not accepted, because {why}", code="bad_signature")
