"""Builds the recorders that keep one stream for each application."""

from functools import cached_property
from typing import TypeVar

from eventsourcing.dcb.persistence import DCBInfrastructureFactory
from eventsourcing.persistence import InfrastructureFactoryError, TrackingRecorder
from eventsourcing.utils import resolve_topic

from .. import settings
from ..basins import create_stream
from ..client import Request
from ..erasure import Erasure
from .aggregates import LeatAggregateRecorder, LeatSnapshotRecorder
from .dcb import LeatDCBRecorder
from .notifications import LeatApplicationRecorder
from .stream import EventStream, SnapshotStream
from .tracking import LeatProcessRecorder, LeatTrackingRecorder

T = TypeVar("T")


class Factory(settings.BaseFactory, DCBInfrastructureFactory[TrackingRecorder]):
    def aggregate_recorder(self, purpose: str = "events") -> LeatAggregateRecorder:
        return (
            LeatAggregateRecorder(self._events)
            if purpose == "events"
            else LeatSnapshotRecorder(self._open(purpose), self._events)
        )

    def application_recorder(self) -> LeatApplicationRecorder:
        return self._choose(LeatApplicationRecorder, self.APPLICATION_RECORDER_TOPIC)(self._events)

    def process_recorder(self) -> LeatProcessRecorder:
        return self._choose(LeatProcessRecorder, self.PROCESS_RECORDER_TOPIC)(self._events)

    def tracking_recorder(self, tracking_recorder_class: type[TrackingRecorder] | None = None) -> LeatTrackingRecorder:
        return self._choose(LeatTrackingRecorder, self.TRACKING_RECORDER_TOPIC, tracking_recorder_class)(self._events)

    def dcb_recorder(self) -> LeatDCBRecorder:
        return LeatDCBRecorder(self._events)

    @cached_property
    def _events(self) -> EventStream:
        return self._open("events")

    def _choose_erasure(self) -> Erasure:
        mode = self._setting("LEAT_ERASED", "error", "error|deliver|skip", "'error', 'deliver' or 'skip'")
        advice = "To get its topic and tags, set LEAT_ERASED=deliver, and handle ErasedEvent or ErasedDCBEvent"
        return Erasure(mode, advice, self._encode_state)

    def _choose(self, base: type[T], key: str, given: type | None = None) -> type[T]:
        topic = self.env.get(key)
        chosen: type = given or (resolve_topic(topic) if topic else base)
        if not issubclass(chosen, base):
            variable = self.env.create_keys(self.PERSISTENCE_MODULE)[0]
            raise InfrastructureFactoryError(
                f"{chosen.__name__} is no {base.__name__}. Set {variable} to the module of its database"
            )
        return chosen

    def _open(self, purpose: str) -> EventStream:
        skips_lost, name = self._skips("LEAT_LOST"), self.env.name or "events"
        basin = self._open_basin(purpose)
        if self._creates:
            self._check_no_aggregate_streams(basin, name)
            create_stream(self._client, basin, name)
        stream_class = EventStream if purpose == "events" else SnapshotStream
        stream = stream_class(self._client, basin, name, self._erasure, skips_lost=skips_lost)
        if self._creates and purpose == "events":
            stream.check_retention()
        return stream

    def _check_no_aggregate_streams(self, basin: str, name: str) -> None:
        """After a change of the module, the application would otherwise start empty beside its data."""
        listed = self._client.call(Request("GET", "streams", {"basin": basin, "prefix": f"{name}/", "limit": 1}))
        if streams := listed["streams"]:
            raise InfrastructureFactoryError(
                f"{basin} has a stream for each aggregate, such as {streams[0]['name']!r}, "
                "which this module does not read. "
                "Set PERSISTENCE_MODULE=leat_eventsourcing, or use another basin"
            )
