"""The `streaming` section of a configuration file."""

import pytest

from server.config.reading.streaming_section import Settings, read
from server.config.syntax.grammar import parse_file
from server.config.table.file_keys import CHANNEL_KEYS, CHANNELS_NAMES, KEYS, LIMITS, SECTIONS, Key, KeyType
from server.errors import OptionError

SAMPLES = {
    KeyType.STRING: ('"text"', "text"),
    KeyType.BOOL: ("true", True),
    KeyType.INTEGER: ("7kb", 7168),
    KeyType.DURATION: ('"1h30m"', 5_400_000_000_000),
    KeyType.STRINGS: ("[a, 'b', \"c\",]", ("a", "b", "c")),
    KeyType.DURATIONS: ('["1s", "1m"]', (1_000_000_000, 60_000_000_000)),
    KeyType.URLS: ('"a, b"', ("a", "b")),
    KeyType.STORE: ("file", "file"),
}
"""A value of each type, and what it means."""

DURATION = ": expected a duration such as 30s, 1h30m or 7d"

WRONG = {
    KeyType.STRING: ("7", "int64"),
    KeyType.STORE: ("7", "int64"),
    KeyType.BOOL: ("yes_please", "string"),
    KeyType.INTEGER: ("1.5", "float64"),
    KeyType.DURATION: ("1m", "int64"),  # one million (O136)
    KeyType.STRINGS: ("{}", "map"),
    KeyType.URLS: ("7", "int64"),
    KeyType.DURATIONS: ('"1s"', "string"),
}


def settings(text: str) -> Settings:
    """Return the streaming settings of a file with this text."""
    return read(parse_file("stan.conf", {}, lambda _path: text).root)


def refusal(text: str) -> str:
    """Return the error message for a file with this text."""
    with pytest.raises(OptionError) as caught:
        settings(text)
    return str(caught.value)


def keys() -> list[tuple[str, Key, str]]:
    """Return every alias of every key with the name of its section, which is empty for `streaming` itself."""
    found = [("", key, name) for key in KEYS for name in key.names]
    return found + [(section.names[0], key, name) for section in SECTIONS for key in section.keys for name in key.names]


@pytest.mark.spec("O154-O179", "O153")
@pytest.mark.parametrize(("section", "key", "name"), keys(), ids=lambda value: value if isinstance(value, str) else "")
def test_every_alias_of_a_key_sets_its_target_and_checks_its_type(section: str, key: Key, name: str) -> None:
    text, value = SAMPLES[key.type]
    wrong, found = WRONG[key.type]

    def wrapped(entry: str) -> str:
        return f"streaming {{ {section} {{ {entry} }} }}" if section else f"streaming {{ {entry} }}"

    read_in = settings(wrapped(f"{name.upper()}: {text}"))
    assert read_in.warnings == []
    if key.target:
        assert read_in.values[key.target] == value
        assert read_in.positions[key.target].line == 1
    else:
        assert read_in.ineffective == [name.upper()]
    expected = f'parameter "{name}" value is expected to be {key.type.expected}, got {found}'
    assert expected in refusal(wrapped(f"{name}: {wrong}"))


@pytest.mark.spec("O176", "O177")
@pytest.mark.parametrize("name", CHANNELS_NAMES)
def test_channel_limits_are_read_by_name_or_pattern(name: str) -> None:
    text = f'streaming {{ limits {{ {name} {{ "a.>": {{ max_age: "720h", mm: 0 }}, b {{}} }} }} }}'
    assert settings(text).values == {
        "limits.channels": {"a.>": {"max_age_ns": 2_592_000_000_000_000, "max_msgs": 0}, "b": {}}
    }


@pytest.mark.spec("O175")
@pytest.mark.parametrize(("key", "name"), [(key, name) for key in CHANNEL_KEYS for name in key.names])
def test_channel_limits_accept_the_aliases_of_the_global_limits(key: Key, name: str) -> None:
    text, value = SAMPLES[key.type]
    found = settings(f"streaming {{ store_limits {{ channels {{ c {{ {name}: {text} }} }} }} }}").values
    assert found == {"limits.channels": {"c": {key.target: value}}}


@pytest.mark.spec("O153")
@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.names[0])
def test_every_alias_of_a_section_is_recognised_and_requires_a_map(section: object) -> None:
    for name in section.names:
        assert settings(f"streaming {{ {name} {{}} }}").warnings == []
        assert refusal(f"streaming {{ {name}: 1 }}") == (
            f'stan.conf:1:{15 + len(name)}: parameter "{name}" value is expected to be map, got int64'
        )


@pytest.mark.spec("O172")
def test_empty_cluster_section_enables_clustering() -> None:
    assert settings("streaming { cluster {} }").values == {"clustered": True}


@pytest.mark.spec("O136", "O153", "O173")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('hb_interval: "foo"', 'time: invalid duration "foo"' + DURATION),
        ('hb_interval: "10"', 'time: missing unit in duration "10"' + DURATION),
        ('hb_interval: "1L0m"', 'time: unknown unit "L" in duration "1L0m"' + DURATION),
        (
            "hb_interval: 1m",
            (
                'parameter "hb_interval" value is expected to be string, got int64: '
                'expected a quoted duration with units, such as "1h30m"'
            ),
        ),
        ("id: 007", 'parameter "id" value is expected to be string, got int64: put the value in quotes'),
        (
            'limits { max_msgs: "10,000" }',
            (
                'parameter "max_msgs" value is expected to be int64, got string: '
                "expected a number such as 500, 10k or 10MB"
            ),
        ),
        ("hb_interval: true", 'parameter "hb_interval" value is expected to be string, got bool'),
        ("cluster { peers: [a, 1] }", 'parameter "peers" value is expected to be string, got int64'),
        ("limits { channels: 1 }", 'parameter "channels" value is expected to be map, got int64'),
        ("limits { channels { foo: 1 } }", 'parameter "foo" value is expected to be map, got int64'),
    ],
)
def test_invalid_value_is_reported_with_its_position(text: str, expected: str) -> None:
    found = refusal(f"# a comment\nstreaming {{\n  {text}\n}}\n")
    assert found.startswith("stan.conf:3:")
    assert found.endswith(expected)


@pytest.mark.spec("O131", "O133", "O136")
@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('secure: "true"', True),
        ("secure: 'Off'", False),
        ('hb_fail_count: "5"', 5),
        ('limits { max_bytes: "10MB" }', 10 << 20),
        ('limits { max_bytes: "10 MB" }', 10 << 20),
        ('limits { max_age: "24 h" }', 86_400 * 10**9),
        ("limits { max_age: 7d }", 7 * 86_400 * 10**9),
    ],
)
def test_quoted_values_spaces_before_units_and_days_are_accepted(text: str, value: object) -> None:
    (found,) = settings(f"streaming {{ {text} }}").values.values()
    assert (found, type(found)) == (value, type(value))


@pytest.mark.spec("O150")
@pytest.mark.parametrize("value", ['"text"', "1", "[]"])
def test_streaming_section_must_be_a_map(value: str) -> None:
    assert "expected streaming section to be a map/struct, got " in refusal(f"streaming: {value}")


@pytest.mark.spec("O152")
def test_unknown_keys_cause_a_warning_at_every_level_but_variables_do_not() -> None:
    text = (
        "streaming {\n size = 5\n  max: $size\n foo: 1\n file { bar: 1 }\n"
        " limits { channels { c { baz: 1 } } }\n tls { x: 1 }\n}"
    )
    assert settings(text).warnings == [
        'stan.conf:3:3: unknown key "max" in streaming is ignored',
        'stan.conf:4:2: unknown key "foo" in streaming is ignored',
        'stan.conf:5:9: unknown key "bar" in file is ignored',
        'stan.conf:6:26: unknown key "baz" in c is ignored',
        'stan.conf:7:8: unknown key "x" in tls is ignored',
    ]


@pytest.mark.spec("O143", "O150")
def test_keys_ignore_case_and_the_last_one_wins() -> None:
    assert settings("Streaming { id: a }\nSTREAMING { ID: b, cid: c }").values == {"cluster_id": "c"}


@pytest.mark.spec("O150")
def test_top_level_keys_are_streaming_keys_in_a_file_without_a_streaming_section() -> None:
    found = settings("id: a\nport: 4222\nlimits { max_channels: 5 }")
    assert (found.values, found.warnings) == ({"cluster_id": "a", "limits.max_channels": 5}, [])


@pytest.mark.spec("O151")
@pytest.mark.parametrize("text", ["cluster { port: 6222 }", "tls { cert_file: a }", "cluster: {}"])
def test_cluster_and_tls_without_streaming_keys_belong_to_nats_in_a_flat_file(text: str) -> None:
    assert settings(text).values == {}


@pytest.mark.spec("O151")
def test_one_streaming_key_makes_cluster_or_tls_a_streaming_section_in_a_flat_file() -> None:
    found = settings("cluster { port: 6222, node_id: a }\ntls { cert_file: x, client_ca: y }")
    assert found.values == {"clustered": True, "cluster.node_id": "a", "client_tls.ca": "y"}
    assert found.warnings == []


@pytest.mark.spec("O174", "O175")
def test_global_and_per_channel_limits_have_the_same_key_names() -> None:
    assert [key.names for key in LIMITS.keys[1:]] == [key.names for key in CHANNEL_KEYS]
