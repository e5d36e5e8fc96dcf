"""The warning about an unknown key suggests the nearest key, or the block in which the key is valid."""

from pathlib import Path

import pytest

from server.config.reading.files import read_files
from server.config.table.file_keys import CHANNEL_KEYS, KEYS, OWN_KEYS, SECTIONS
from server.config.table.unknown_keys import CHANNEL, STREAMING, TOP, place_of, suggestion


@pytest.mark.spec("O681")
@pytest.mark.parametrize("has_own_file", [False, True])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("streaming { store_limits { dead_letter: d } }", ': did you mean "dead_letters"?'),
        ("streaming { limits { channels { a { maxDeliveries: 1 } } } }", ': did you mean "max_deliveries"?'),
        ("streaming { limits { backoff: [] } }", ': did you mean "redelivery_backoff"?'),
        ("streaming { limits { chanels { a { mm: 1 } } } }", ': did you mean "channels"?'),
        ("streaming { store_limit { mm: 1 } }", ': did you mean "store_limits"?'),
        ("streaming { cluster { peer: [] } }", ': did you mean "peers"?'),
        ("streming { id: a }", ': did you mean "streaming"?'),
        ("max_paylod: 1", ': did you mean "max_payload"?'),
        ("stor: file", ': did you mean "store"?'),
        ("streaming { max_deliveries: 1 }", ": it belongs in streaming.store_limits"),
        ("streaming { dead_letter: d }", ': did you mean "dead_letters" in streaming.store_limits?'),
        ("streaming { limits { channels { a { max_channels: 1 } } } }", ": it belongs in streaming.store_limits"),
        ("streaming { sync: true }", ": it belongs in streaming.cluster or in streaming.file_options"),
        ("streaming { port: 1 }", ": it belongs at the top level"),
        ("streaming { id: a }\nstore_limits { mm: 1 }", ": it belongs in streaming"),
        ("max_deliveries: 1", ": it belongs in store_limits"),
        ("limits { hb_interval: 1 }", ": it belongs at the top level"),
        ("limits { orders { max_deliveries: 1 } }", ": limits of a channel belong in store_limits.channels"),
        ("streaming { colour: red }", ""),
    ],
)
def test_unknown_key_is_ignored_with_a_suggestion(text: str, expected: str, has_own_file: bool, tmp_path: Path) -> None:
    path, nats_path = tmp_path / "stan.conf", tmp_path / "nats.conf"
    path.write_text(text)
    nats_path.write_text("port: 1")
    found = read_files(str(nats_path) if has_own_file else "", str(path), {})
    (warning,) = (*found.warnings, *found.streaming.warnings, *found.nats.own.warnings)
    assert warning.endswith(f" is ignored{expected}")


@pytest.mark.spec("O681")
@pytest.mark.slow
def test_every_key_is_suggested_for_a_doubled_letter() -> None:
    blocks = {TOP: OWN_KEYS, STREAMING: KEYS, CHANNEL: CHANNEL_KEYS} | {place_of(one): one.keys for one in SECTIONS}
    for place, keys in blocks.items():
        for key in keys:
            name = max(key.names, key=len)
            assert suggestion(name[0] + name, place, is_flat=False) in [f': did you mean "{one}"?' for one in key.names]


@pytest.mark.spec("O681")
@pytest.mark.parametrize(
    ("block", "name", "expected"),
    [
        ("tls", "verify", ""),
        ("tls", "verfy", ""),
        ("tls", "verify_cert", ""),
        ("tls", "secured", ': did you mean "secure" in streaming?'),
        ("sql_options", "caching", ""),
        ("cluster", "no_sync", ""),
        ("cluster", "noBootstrap", ""),
        ("cluster", "deny_add_remove_node", ""),
        ("file_options", "compact_disabled", ""),
        ("store_limits", "min_bytes", ""),
        ("jetstream", "accept_publishes", ""),
        ("tls", "skp_verify", ': did you mean "skip_verify"?'),
        ("tls", "InsecureSkipVerify", ': did you mean "skip_verify"?'),
        ("sql_options", "no_cache", ': did you mean "no_caching"?'),
        ("cluster", "node", ': did you mean "node_id"?'),
        ("store_limits", "mim_age", ': did you mean "min_age"?'),
    ],
)
def test_opposite_of_a_key_is_not_suggested(block: str, name: str, expected: str) -> None:
    assert suggestion(name, (*STREAMING, block), is_flat=False) == expected
