"""Tests a source in a cluster with nodes of the last release, which accepts publishes to its channel by default."""

from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.servers.processes import wait_until
from tests.support.servers.releases import Release, former
from tests.support.servers.three_nodes import PATIENT, ThreeNodes

__all__ = ["former"]

REFUSED = 'stan: publish refused, the channel is filled only by jetstream source "feed=feed"'


@pytest.mark.spec("O735")
def test_only_the_leaders_default_decides_whether_a_publish_is_refused(former: Release, tmp_path: Path) -> None:
    """A follower of this release keeps what an older leader has acknowledged, and the source continues after it."""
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
            for last, (name, error) in enumerate((("b", ""), ("a", REFUSED), ("b", "")), start=1):
                lead(name)
                assert app.publish("feed", f"published {last}") == error
                if not error:
                    expected.append(f"published {last}")

                app.write("feed", f"copied {last}")
                expected.append(f"copied {last}")
                assert app.copied("feed", last) == (expected, [])
