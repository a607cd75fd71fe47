"""What readers get for an erased event."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from eventsourcing.application import AggregateNotFoundError
from eventsourcing.dcb.api import DCBEvent
from eventsourcing.persistence import StoredEvent
from eventsourcing.utils import get_topic

from .errors import ErasedEventError


@dataclass(frozen=True)
class ErasedEvent:
    """Stands for an erased event.

    An aggregate also gets one for a skipped event, because the library accepts no gap between versions.
    """

    # The mapper refuses a union here, and passes a UUID on as it is.
    originator_id: str
    originator_version: int
    topic: str | None = None
    """The topic of the erased event, or `None` if it is skipped."""
    tags: Sequence[str] = ()

    def mutate(self, aggregate: Any) -> Any:
        if aggregate is None:
            raise AggregateNotFoundError(f"The event that created {self.originator_id} was erased")
        if self.topic is not None:
            if not hasattr(aggregate, "apply_erased"):
                what = f"Version {self.originator_version} of aggregate {self.originator_id}"
                raise ErasedEventError(
                    f"{what} was erased. Give {type(aggregate).__name__} a method apply_erased(self, event)"
                )
            aggregate.apply_erased(self)
        aggregate.version = self.originator_version
        return aggregate


class ErasedDCBEvent(DCBEvent):
    """An erased event of `eventsourcing.dcb`. It has its type and tags, and its data is empty."""


@dataclass(frozen=True)
class Erasure:
    mode: str
    """The value of `LEAT_ERASED`."""
    advice: str
    encode_state: Callable[[dict[str, Any]], bytes]
    """Encodes the fields of an event, as the mapper of the application would."""

    @property
    def skips(self) -> bool:
        return self.mode == "skip"

    def check(self, what: str) -> None:
        """Raises an error about an erased event, unless the user wants it delivered or skipped."""
        if self.mode == "error":
            raise ErasedEventError(f"{what} was erased, and your state may depend on it. {self.advice}")

    def stand_in(
        self, originator_id: UUID | str, version: int, topic: str | None = None, tags: Sequence[str] = ()
    ) -> StoredEvent:
        self.check(f"Version {version} of aggregate {originator_id}")
        fields = {} if self.skips else {"topic": topic, "tags": list(tags)}
        return StoredEvent(originator_id, version, get_topic(ErasedEvent), self.encode_state(fields))
