"""Dead-letter settings that drop messages, cannot work or have no effect are reported, after inheritance."""

import pytest

from server.cli.dead_letter_warnings import NAMES_MAX, warnings
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits

DROPPED = "Messages are dropped after max_deliveries, because dead_letters is not set for: "
UNLISTED = "Dead letters cannot be stored, because their channel is not in this server's store_limits.channels: "
IDLE = "dead_letters is only for term requests, because max_deliveries is not set for: "
OTHERS = "all channels that match no entry of store_limits.channels"

FIVE = {"max_deliveries": 5}
OFF = {"max_deliveries": 0}
DEAD = {"dead_letters": "dead.{channel}"}
NOWHERE = {"dead_letters": ""}


def found(everywhere: dict, channels: dict, *, is_partitioned: bool = False) -> tuple[str, ...]:
    entries = {name: ChannelLimits(**one) for name, one in channels.items()}
    return warnings(StoreLimits(**everywhere, channels=entries), is_partitioned=is_partitioned)


@pytest.mark.spec("O682")
@pytest.mark.parametrize(
    ("everywhere", "channels", "expected"),
    [
        ({}, {"a": {}}, ""),
        (FIVE | DEAD, {"a": {}}, ""),
        (FIVE, {">": DEAD}, ""),
        (FIVE, {}, "all channels"),
        (FIVE, {"a": {}}, "all channels"),
        (FIVE, {"a.>": DEAD, "b": OFF}, OTHERS),
        (FIVE, {"a.>": OFF, "a.b": FIVE}, f'{OTHERS}, "a.b"'),
        ({}, {"a.>": FIVE, "a.b": {}, "a.c": DEAD, "d": {}}, '"a.>", "a.b"'),
        (FIVE | DEAD, {"a": NOWHERE}, '"a"'),
        (DEAD, {"a.*": FIVE, "*.b": NOWHERE, "c.*": NOWHERE}, '"a.b"'),
        (DEAD, {"a.>": FIVE, "*.b.*": NOWHERE}, '"a.b.*"'),
    ],
)
def test_warning_names_the_channels_whose_effective_limits_drop_messages(
    everywhere: dict, channels: dict, expected: str
) -> None:
    assert found(everywhere, channels) == ((DROPPED + expected,) if expected else ())


@pytest.mark.spec("O682")
def test_long_list_of_channels_is_truncated_with_a_count() -> None:
    (line,) = found({}, {f"c{number:04}": FIVE for number in range(NAMES_MAX + 50)})
    assert line.endswith(f'"c{NAMES_MAX - 1:04}" and 50 more')


@pytest.mark.spec("O682")
def test_with_partitioning_only_the_configured_channels_are_warned_about() -> None:
    assert found(FIVE, {"a": {}}, is_partitioned=True) == (DROPPED + '"a"',)


@pytest.mark.spec("O683")
@pytest.mark.parametrize(
    ("template", "channels", "expected"),
    [
        ("dead.{channel}", "a", '"dead.a" for "a"'),
        ("dead.{channel}", "a dead.a", ""),
        ("dead.{channel}", "a dead.*", ""),
        ("dead.{channel}", "eu.> dead.eu.>", ""),
        ("dead.{channel}", "eu.> dead.eu.*", '"dead.eu.>" for "eu.>"'),
        ("dead.{channel}", "eu.* dead.eu.x", '"dead.eu.*" for "eu.*"'),
        ("dead.{channel}", ">", ""),
        ("{channel}.dead", "eu.>", ""),
        ("{channel}.dead", "eu.*", '"eu.*.dead" for "eu.*"'),
        ("{channel}-dead", "eu.*", ""),
        ("dead", "a b", '"dead" for "a", "dead" for "b"'),
        ("dead", "a dead", ""),
    ],
)
def test_dead_letter_channel_outside_the_partition_causes_a_warning(
    template: str, channels: str, expected: str
) -> None:
    settings = FIVE | {"dead_letters": template}, {name: {} for name in channels.split()}
    assert found(*settings, is_partitioned=True) == ((UNLISTED + expected,) if expected else ())
    assert found(*settings) == ()
    assert not warnings(StoreLimits(**settings[0], channels=settings[1]), is_partitioned=True, is_cluster_group=True)


@pytest.mark.parametrize(
    ("everywhere", "channels", "expected"),
    [
        ({}, {"a": DEAD}, '"a"'),
        (DEAD, {}, "all channels"),
        ({}, {">": FIVE | DEAD, "dead.>": OFF}, ""),
        (DEAD, {"a": FIVE}, ""),
        ({}, {"a.>": DEAD, "a.b": FIVE}, ""),
    ],
)
def test_unused_dead_letter_channel_causes_a_warning(everywhere: dict, channels: dict, expected: str) -> None:
    """A `dead_letters` setting is unused if no channel with `max_deliveries` inherits it."""
    assert found(everywhere, channels) == ((IDLE + expected,) if expected else ())
