"""A server does slow one-time work before it serves, and only if its mode needs it."""

import pytest

from tests.support.servers.server_process import ServerProcess

REPORTING = """
import sys
from server.cli.main import main
from server.monitoring.status.reports import report_validator
from server.runtime.loop_timing import TimedSelector

report_validator.cache_clear()
TimedSelector.watch = lambda _: print(f"validators: {report_validator.cache_info().currsize}", flush=True)
sys.exit(main(sys.argv[1:]))
"""
"""Runs the server, and prints what it has built at the point from which slow loop iterations count."""


@pytest.mark.parametrize("is_clustered", [False, True])
def test_only_a_cluster_node_builds_the_report_validator_at_startup(is_clustered, tmp_path):
    script = tmp_path / "reporting.py"
    script.write_text(REPORTING)
    cluster = ("--clustered", "--cluster_bootstrap", "--cluster_log_path", str(tmp_path / "log"))

    with ServerProcess(store="FILE", options=cluster if is_clustered else (), command=(str(script),)) as server:
        assert f"validators: {int(is_clustered)}" in server.wait_for_log("validators: ")
