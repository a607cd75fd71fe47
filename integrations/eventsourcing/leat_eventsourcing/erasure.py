"""What readers get for an erased event."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from eventsourcing.application import AggregateNotFoundError
from eventsourcing.persistence import StoredEvent
from eventsourcing.utils import get_topic

from .errors import ErasedEventError


@dataclass(frozen=True)
class ErasedEvent:
    """Stands for a skipped event in the history of an aggregate, because the library accepts no gap between versions."""

    # The mapper refuses a union here, and passes a UUID on as it is.
    originator_id: str
    originator_version: int

    def mutate(self, aggregate: Any) -> Any:
        if aggregate is None:
            raise AggregateNotFoundError(f"The event that created {self.originator_id} was erased")
        aggregate.version = self.originator_version
        return aggregate


@dataclass(frozen=True)
class Erasure:
    skips: bool
    empty_state: Callable[[], bytes]
    """Encodes an event without fields, as the mapper of the application would."""

    def check(self, what: str) -> None:
        """Raises an error about an erased event, unless the user wants it skipped."""
        if not self.skips:
            raise ErasedEventError(f"{what} was erased. To go on without erased events, set LEAT_ERASED=skip")

    def stand_in(self, originator_id: UUID | str, version: int) -> StoredEvent:
        self.check(f"Version {version} of aggregate {originator_id}")
        return StoredEvent(originator_id, version, get_topic(ErasedEvent), self.empty_state())
