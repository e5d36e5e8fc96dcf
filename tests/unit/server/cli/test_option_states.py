"""Each option has the effect that the reference documents for it."""

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import Flag, FlagValue
from server.config.flag_kind import FlagKind
from server.config.targets import JSON_TARGET
from server.errors import ConfigError
from tools.reference.options import NO_EFFECT, state

VALUES: dict[FlagKind, FlagValue] = {
    FlagKind.BOOL: True,
    FlagKind.INTEGER: 5,
    FlagKind.SIZE: "5",
    FlagKind.DURATION: 5_000_000_000,
    FlagKind.DURATIONS: (5_000_000_000,),
    FlagKind.STRING: "x",
    FlagKind.LIST: ("x",),
}
FILE: dict[str, FlagValue] = {"store": "FILE", "dir": "d", "file_slice_archive_script": "x"}
TOGETHER: dict[str, dict[str, FlagValue]] = {
    "cluster": {**FILE, "clustered": True},
    "encryption": {"encryption_key": "k", "encrypt": True, "encryption_cipher": "AES"},
    "sql": {"store": "SQL", "sql_driver": "mysql", "sql_source": "x"},
    "limits": {"max_deliveries": 5, "dead_letters": "dead"},
    "login": {"user": "u", "nats_server": ("nats://h:1",)},
    "client_tls": {"tls_client_cert": "c"},
    JSON_TARGET: {"t": True},
}
"""What a group of options needs to be looked at."""


def given(flag: Flag) -> tuple[str, str]:
    """Return the warnings and the error that the option causes at startup."""
    words = {**TOGETHER.get(flag.target.partition(".")[0], FILE)}
    words.setdefault(flag.names[-1], VALUES[flag.kind])
    try:
        return "\n".join(evaluate(words, {}).warnings), ""
    except ConfigError as error:
        return "", str(error)


@pytest.mark.spec("O51-O67", "O540-O556")
@pytest.mark.parametrize("flag", FLAGS, ids=lambda flag: flag.names[-1])
def test_option_causes_a_warning_exactly_if_it_is_documented_as_without_effect(flag: Flag) -> None:
    warnings, error = given(flag)
    assert "is not supported" not in error
    named = [line for line in warnings.splitlines() if flag.names[-1] in line and "effect" in line]
    assert len(named) == (state(flag) == NO_EFFECT), warnings + error
