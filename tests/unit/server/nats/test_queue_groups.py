"""When a connection subscribes through NATS queue groups."""

import pytest

from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.config.nats_urls import QueueGroupMode
from server.errors import OptionError
from server.nats.queue_groups import QueueGroups
from server.node.component_options import queue_groups

ALONE = {"version": "2.15.1", "server_name": "a"}
CLUSTERED = {**ALONE, "cluster": "c"}


@pytest.mark.spec("O766")
@pytest.mark.parametrize(
    ("mode", "info", "url_count", "is_embedded", "are_used"),
    [
        ("auto", ALONE, 1, False, False),
        ("auto", {**ALONE, "cluster": "a"}, 1, False, False),  # a leaf node
        ("auto", CLUSTERED, 1, True, False),
        ("auto", CLUSTERED, 1, False, True),
        ("auto", {**ALONE, "cluster": "a", "connect_urls": ["b:4222"]}, 1, False, True),
        ("auto", ALONE, 2, False, True),
        ("auto", {"version": "2.1.9"}, 1, False, True),
        ("auto", {}, 1, False, True),
        ("always", ALONE, 1, True, True),
        ("never", CLUSTERED, 2, False, False),
    ],
)
def test_queue_groups_are_used_where_nats_could_deliver_a_late_duplicate(
    mode: QueueGroupMode, info: dict, url_count: int, is_embedded: bool, are_used: bool
) -> None:
    groups = QueueGroups(mode)
    for one in (info, ALONE):
        groups.connected(one, url_count=url_count, is_embedded=is_embedded)
        assert groups.are_used == are_used


@pytest.mark.spec("O767")
@pytest.mark.parametrize(
    ("mode", "version", "warnings"),
    [
        ("always", "2.1.9", 0),
        ("always", "2.2.0", 1),
        ("always", "2.9.25", 1),
        ("always", "2.10.24-RC.3", 1),
        ("always", "2.10.25", 0),
        ("auto", "2.10.24", 0),
    ],
)
def test_versions_with_the_leaf_node_bug_get_one_warning(
    mode: QueueGroupMode, version: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    groups = QueueGroups(mode)
    for _ in range(2):
        groups.connected({"version": version}, url_count=1, is_embedded=False)
    assert caplog.text.count(f"NATS {version} does not pass queue subscriptions") == warnings


@pytest.mark.spec("O766")
def test_unknown_mode_is_refused_with_the_allowed_modes() -> None:
    with pytest.raises(OptionError, match='nats_queue_groups must be "auto", "always" or "never", got "off"'):
        Options.model_validate({"nats_queue_groups": "off"})


@pytest.mark.spec("B457", "O766")
@pytest.mark.parametrize("settings", [{"cluster": ClusterOptions()}, {"ft_group": "g"}, {"partitioning": True}])
def test_nats_queue_groups_option_defaults_to_always_with_clustering_ft_or_partitioning(settings: dict) -> None:
    assert queue_groups(Options()) == "auto"
    assert queue_groups(Options().model_copy(update=settings)) == "always"
    assert queue_groups(Options(nats_queue_groups="never").model_copy(update=settings)) == "never"
