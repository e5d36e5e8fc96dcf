"""Reads the monitoring data of the harness's leader."""

import json

from server.monitoring.console.details import respond
from server.monitoring.response import CHUNK_US
from server.monitoring.status.activities import UNCHECKED
from server.monitoring.status.facts import RecentLoss
from server.monitoring.status.survey import Survey
from tests.support.leader.harness import Leader
from tests.support.monitoring.source import MonitoringSource


def source_of(leader: Leader) -> MonitoringSource:
    components = leader.leadership.components
    served, counts = components.delivery.dispatchers, components.delivery.context.given_up
    saved = components.channels.offline_counts
    return MonitoringSource(
        leader.store.state,
        served=served,
        abandoned=counts,
        opened=leader.store,
        saved_counts=saved,
        registry=components.channels,
    )


def losses(survey: Survey) -> list[RecentLoss]:
    assert all(step.cost_us <= CHUNK_US for step in survey.run())
    return list(survey.latest.losses)


def read(source, path, query=""):
    response = respond(source, path, f"channel=foo&callback=f&{query}", lambda: UNCHECKED)
    assert "Access-Control-Allow-Origin" not in dict(response.headers)
    return json.loads("".join(response.body))
