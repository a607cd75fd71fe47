"""The fixture `leat_server` for pytest.

pytest loads this module in every project that has the client installed. So it is outside of the package `leat_events`,
and imports that only when a test uses the fixture.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from leat_events.testing import LeatServer


@pytest.fixture
def leat_server() -> Iterator["LeatServer"]:
    """A new Leat for one test, with its data in memory. Pass its `url` to a client."""
    from leat_events.testing import start_leat

    with start_leat() as server:
        yield server
