"""The values of a state that JSON lacks, and that have no parts: times, decimals and UUIDs."""

from datetime import date, datetime, time, timedelta, timezone
from typing import Any

from ..events.conversion import imported


def encode_value(value: Any) -> dict[str, Any] | None:
    """Returns `None` for any other value. A subclass of a time, as of a frozen clock, comes back as its base."""
    if isinstance(value, datetime | time):
        return encode_time(value)
    if isinstance(value, date):
        return {"$date": value.isoformat()}
    if isinstance(value, timedelta):
        return {"$timedelta": [value.days, value.seconds, value.microseconds]}
    # A subclass for money can round, so a fold would depend on when its state was saved.
    if type(value) is imported("decimal", "Decimal"):
        return {"$decimal": str(value)}
    return {"$uuid": str(value)} if imported("uuid", "UUID") in type(value).__mro__ else None


def encode_time(value: datetime | time) -> dict[str, Any] | None:
    """It keeps a `ZoneInfo`, because adding a day to a time depends on more than its offset."""
    zone: Any = value.tzinfo
    key = zone.key if imported("zoneinfo", "ZoneInfo") in type(zone).__mro__ else None
    offset = None if zone is None or key else zone.utcoffset(None)
    if zone is not None and not key and offset is None:
        return None
    local = value.replace(tzinfo=None).isoformat()
    place = key or (None if offset is None else offset.total_seconds())
    return {"$datetime" if isinstance(value, datetime) else "$time": [local, place, value.fold]}


def decode_value(marker: str, content: Any) -> Any:
    """The modules that are slow to import are imported only for a state that needs them."""
    match marker:
        case "$datetime":
            return in_zone(datetime.fromisoformat(content[0]), *content[1:])
        case "$time":
            return in_zone(time.fromisoformat(content[0]), *content[1:])
        case "$date":
            return date.fromisoformat(content)
        case "$timedelta":
            return timedelta(*content)
        case "$decimal":
            from decimal import Decimal

            return Decimal(content)
        case "$uuid":
            from uuid import UUID

            return UUID(content)
    raise ValueError(f"A state cannot have the marker {marker}")


def in_zone(local: datetime | time, place: str | float | None, fold: int) -> datetime | time:
    """`place` is the key of a zone, or an offset in seconds."""
    if isinstance(place, str):
        from zoneinfo import ZoneInfo

        return local.replace(tzinfo=ZoneInfo(place), fold=fold)
    return local.replace(tzinfo=None if place is None else timezone(timedelta(seconds=place)), fold=fold)
