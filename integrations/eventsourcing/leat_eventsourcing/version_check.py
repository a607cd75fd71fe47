"""Refuses a separately installed `leat-events` of another version, when this module is imported.

Python prefers that package to the bundled copy, and `leat_events.transport` can change with each version.
"""

from importlib.metadata import PackageNotFoundError, version


def check_versions() -> None:
    try:
        own, client = version("leat-eventsourcing"), version("leat-events")
    except PackageNotFoundError:
        return
    if client != own:
        raise ImportError(
            f"leat-eventsourcing {own} needs the same version of leat-events, but {client} is installed. "
            "Install both in one version, or uninstall leat-events, because leat-eventsourcing has a copy of it"
        )


check_versions()
