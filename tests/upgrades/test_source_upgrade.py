"""Tests a source in a cluster with nodes of the last release."""

from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.servers.processes import wait_until
from tests.support.servers.releases import Release, former
from tests.support.servers.three_nodes import PATIENT, ThreeNodes

__all__ = ["former"]

REFUSED = 'stan: publish refused, the channel is filled only by jetstream source "feed=feed"'


@pytest.mark.spec("O735")
def test_leaders_of_both_releases_continue_a_source_and_refuse_publishes(former: Release, tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", ["feed"], streaming=PATIENT)
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("feed")
        nodes = ThreeNodes(cluster_id="test-cluster", nats=nats, options=(*options, "-cluster_allow_add_remove_node"))
        nodes["b"].fork_host = nodes["c"].fork_host = former.host

        def lead(name: str) -> None:
            if nodes.wait_leader() is not nodes[name]:
                done = app.admin("cluster", "transfer", name, "--yes")
                assert done.status == 0, done
            wait_until(lambda: nodes.wait_leader() is nodes[name], f"leadership of {name}")

        expected = []
        with nodes:
            for last, name in enumerate("bab", start=1):
                lead(name)
                assert app.publish("feed", f"published {last}") == REFUSED

                app.write("feed", f"copied {last}")
                expected.append(f"copied {last}")
                assert app.copied("feed", last) == (expected, [])
