"""Tests the error that a test receives when a client program fails."""

import sys

import pytest

from tests.support.clients.builds import ClientProgram
from tests.support.clients.worker import ClientEventError, ClientWorker

GIVES_UP = """
import sys
for line in sys.stdin:
    print('{"event": "lost", "text": "no answers"}', flush=True)
"""


def test_waiting_for_acks_fails_at_once_when_the_client_closes_its_connection():
    """The client library may print thousands of further failures, which must not delay or hide the reason."""
    with ClientWorker(ClientProgram((sys.executable, "-c", GIVES_UP)), "c") as client:
        client.send("load")
        with pytest.raises(ClientEventError, match="c: no 5 acked publishes: it gave its connection up: no answers"):
            client.wait_acked(5)
