"""Builds the recorders that keep a stream for each aggregate."""

from typing import NoReturn

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    NotSupportedError,
    TrackingRecorder,
)

# The library requires that a module has only one factory among its names.
from . import settings
from .aggregates import LeatAggregateRecorder, LeatSnapshotRecorder
from .basins import enable_feed
from .notifications import LeatApplicationRecorder


class Factory(settings.BaseFactory):
    def aggregate_recorder(self, purpose: str = "events") -> AggregateRecorder:
        basin = self._open_basin(purpose)
        if purpose == "events":
            return LeatAggregateRecorder(self._client, basin, self.env.name, self._erasure)
        return LeatSnapshotRecorder(self._client, basin, self.env.name, self._erasure, self._basin)

    def application_recorder(self) -> ApplicationRecorder:
        basin, feed = self._open_basin("events"), self.env.get("LEAT_FEED") or "$all"
        if self._creates:
            enable_feed(self._client, basin, feed)
        return LeatApplicationRecorder(self._client, basin, self.env.name, self._erasure, feed)

    def tracking_recorder(self, tracking_recorder_class: type[TrackingRecorder] | None = None) -> NoReturn:
        self.process_recorder()

    def process_recorder(self) -> NoReturn:
        raise NotSupportedError(
            "Leat has no transactions across streams, so this module cannot save a position together with a change. "
            f"Set {self.env.create_keys(self.PERSISTENCE_MODULE)[0]} to leat_eventsourcing.events, "
            "or to the module of a database"
        )
