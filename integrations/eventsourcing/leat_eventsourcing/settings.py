"""The settings and the client that the factories of both modules have."""

import re
from typing import Any

from eventsourcing.persistence import (
    InfrastructureFactory,
    InfrastructureFactoryError,
    NotSupportedError,
    TrackingRecorder,
)
from eventsourcing.utils import Environment, EnvType, strtobool
from leat_events.transport import URL

from .basins import create_basin
from .client import Client
from .erasure import Erasure


class BaseFactory(InfrastructureFactory[TrackingRecorder]):
    def __init__(self, env: Environment | EnvType | None) -> None:
        super().__init__(env)
        if "/" in self.env.name:
            raise InfrastructureFactoryError(f"The name of the application must not contain '/': {self.env.name!r}")
        url = self.env.get("LEAT_URL") or ""
        if not re.fullmatch(URL, url):
            # The message leaves out the URL, which may have a password.
            form = "an address such as http://127.0.0.1:4437, without a user name, ? or #"
            raise InfrastructureFactoryError(f"LEAT_URL must be {form}")
        timeout = self._setting("LEAT_TIMEOUT", "30", r"[3-9]|[1-9][0-9]+", "a whole number of seconds, at least 3")
        token = (self.env.get("LEAT_TOKEN") or "unused").strip()
        if not (token.isascii() and token.isprintable()):
            raise InfrastructureFactoryError("LEAT_TOKEN must be one line of ASCII")
        self._basin = self._basin_setting("LEAT_BASIN", "")
        self._creates = strtobool(self.env.get("CREATE_TABLE") or "yes")
        self._erasure = self._choose_erasure()
        self._client = Client(url, token, int(timeout))

    def close(self) -> None:
        self._client.close()

    def _open_basin(self, purpose: str) -> str:
        basin = self._basin
        if purpose == "snapshots":
            # In the basin of the events, a feed would copy each snapshot.
            basin = self._basin_setting("LEAT_SNAPSHOT_BASIN", f"{self._basin}-snapshots")
            if basin == self._basin:
                raise InfrastructureFactoryError("LEAT_SNAPSHOT_BASIN must differ from LEAT_BASIN")
        elif purpose != "events":
            raise NotSupportedError(f"The purpose of a recorder is 'events' or 'snapshots', not {purpose!r}")
        if self._creates:
            create_basin(self._client, basin)
        return basin

    def _choose_erasure(self) -> Erasure:
        """In a stream for each aggregate, the topic is a header that an erasure removes, so there is nothing to
        deliver.
        """
        mode = self._setting(
            "LEAT_ERASED", "error", "error|skip", "'error' or 'skip' ('deliver' needs leat_eventsourcing.events)"
        )
        return Erasure(mode, "LEAT_ERASED=skip goes on as if it had never happened", self._encode_state)

    def _encode_state(self, fields: dict[str, Any]) -> bytes:
        state = self.transcoder().encode(fields)
        if compressor := self.compressor():
            state = compressor.compress(state)
        cipher = self.cipher()
        return cipher.encrypt(state) if cipher else state

    def _skips(self, key: str) -> bool:
        return self._setting(key, "error", "error|skip", "'error' or 'skip'") == "skip"

    def _basin_setting(self, key: str, default: str) -> str:
        allowed = "8 to 48 characters of a-z, 0-9 and inner hyphens"
        return self._setting(key, default, "[a-z0-9][a-z0-9-]{6,46}[a-z0-9]", allowed)

    def _setting(self, key: str, default: str, pattern: str, allowed: str) -> str:
        value = self.env.get(key) or default
        if not re.fullmatch(pattern, value):
            raise InfrastructureFactoryError(f"{key} must be {allowed}, but is {value!r}")
        return value
