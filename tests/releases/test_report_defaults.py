"""A node's report omits the fields that have their defaults, so nodes of all releases must agree on those defaults.

Add the default of each new field to `report_defaults.json`. Never change or remove an entry that has been released.
"""

import json
from pathlib import Path

import pytest

from server.monitoring.status.facts import LeaderFacts, NodeFacts, NodeReport
from server.monitoring.status.reports import NodeReports

DEFAULTS = json.loads(Path(__file__).with_name("report_defaults.json").read_text())


@pytest.mark.spec("O352")
def test_omitted_fields_are_read_as_the_recorded_defaults() -> None:
    reports = NodeReports(b"", "subject")
    message = reports.encode(NodeReport(NodeFacts(id="a", version="1"), LeaderFacts()), 1000)
    assert message is not None
    assert message.endswith(b'{"node":{"id":"a","version":"1"},"leader":{}}')

    assert reports.receive(message, 0)
    received = json.loads(json.dumps(reports.current(0)["a"], default=vars))
    assert received["node"] == {"id": "a", "version": "1", **DEFAULTS["NodeFacts"]}
    assert received["leader"] == DEFAULTS["LeaderFacts"]
