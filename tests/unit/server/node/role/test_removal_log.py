"""Covers server/node/role/removal_log.py."""

from unittest.mock import Mock

import pytest

from server.broker.removal_notes import of_deletion
from server.node.role.removal_log import log_removals
from server.protocol.data_api import Requester
from store.machine.state import Channel
from store.store import Store
from tests.unit.store.builders import START_NS, UNLIMITED

OPERATOR = Requester(name="ann", via="local")


@pytest.mark.spec("O934")
@pytest.mark.parametrize(
    ("causes", "is_urgent"),
    [(["max_inactivity"], False), ([OPERATOR], True), (["moved"], True), (["max_inactivity", OPERATOR], True)],
)
def test_logged_removal_is_written_at_once_unless_the_channel_was_inactive(causes, is_urgent):
    """A written entry is not applied, and so not logged, again after a crash."""
    store = Mock(Store)
    log_removals(store, [of_deletion(Channel(1, "foo", UNLIMITED), 3, cause) for cause in causes], 2, START_NS)
    assert store.write_soon.called == is_urgent
