"""The options of `stan-admin restore`."""

from tests.unit.server.admin.files.commands import run


def test_cluster_options_require_clustered(tmp_path):
    assert "require --clustered" in run("restore", "x", "--dir", tmp_path, "--node-id", "a", status=1).stderr
