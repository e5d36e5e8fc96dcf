"""The `stan-admin` command lines that monitoring suggests to operators."""

import pytest

from server.config.models.model import Options
from server.monitoring.commands import connection_options


@pytest.mark.spec("O855")
def test_credentials_are_left_out():
    options = Options(cluster_id="c", allow_data_requests=True, nats_urls=("nats://me:secret@a:1", "nats://token@b:2"))
    assert connection_options(options, "tag") == ["--cluster=c", "--server=nats://a:1,nats://b:2"]
    assert connection_options(Options(allow_data_requests=True), "tag") == ["--cluster=test-cluster"]


@pytest.mark.linux
def test_local_socket_is_suggested_if_data_requests_are_disabled():
    assert connection_options(Options(), "tag") == ["--cluster=test-cluster", "--server=local://tag"]
