"""Fails a test that waits for too long, for example for a line that never comes."""

import signal

import pytest
from support import TIMEOUT_SECONDS


@pytest.fixture(autouse=True)
def deadline():
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("The test has waited for too long."))
    signal.alarm(2 * TIMEOUT_SECONDS)
    yield
    signal.alarm(0)
