"""The `streaming` section of a configuration file."""

import pytest

from server.config.file_keys import CHANNEL_KEYS, CHANNELS_NAMES, KEYS, LIMITS, SECTIONS, Key, KeyType
from server.config.grammar import parse_file
from server.config.streaming_section import Settings, read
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
    """What a file with this text says."""
    return read(parse_file("stan.conf", {}, lambda _path: text).root)


def refusal(text: str) -> str:
    """Text that refuses a file."""
    with pytest.raises(OptionError) as caught:
        settings(text)
    return str(caught.value)


def keys() -> list[tuple[str, Key, str]]:
    """Every name of every key, with its section's first name; empty directly in `streaming`."""
    found = [("", key, name) for key in KEYS for name in key.names]
    return found + [(section.names[0], key, name) for section in SECTIONS for key in section.keys for name in key.names]


@pytest.mark.parametrize(("section", "key", "name"), keys(), ids=lambda value: value if isinstance(value, str) else "")
def test_every_name_of_every_key(section: str, key: Key, name: str) -> None:
    """O154-O179: every alias sets its target, in any letter case; a wrong type gives the original's error (O153)."""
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


@pytest.mark.parametrize("name", CHANNELS_NAMES)
def test_limits_of_channels(name: str) -> None:
    """O176, O177: by name or pattern; zero is a value, an empty map sets nothing."""
    text = f'streaming {{ limits {{ {name} {{ "a.>": {{ max_age: "720h", mm: 0 }}, b {{}} }} }} }}'
    assert settings(text).values == {
        "limits.channels": {"a.>": {"max_age_ns": 2_592_000_000_000_000, "max_msgs": 0}, "b": {}}
    }


@pytest.mark.parametrize(("key", "name"), [(key, name) for key in CHANNEL_KEYS for name in key.names])
def test_every_limit_of_a_channel(key: Key, name: str) -> None:
    """O175: the same aliases as for all channels."""
    text, value = SAMPLES[key.type]
    found = settings(f"streaming {{ store_limits {{ channels {{ c {{ {name}: {text} }} }} }} }}").values
    assert found == {"limits.channels": {"c": {key.target: value}}}


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.names[0])
def test_every_name_of_every_section(section: object) -> None:
    """Every alias of a section is recognised, and a value that is not a map is refused (O153)."""
    for name in section.names:
        assert settings(f"streaming {{ {name} {{}} }}").warnings == []
        assert refusal(f"streaming {{ {name}: 1 }}") == (
            f'stan.conf:1:{15 + len(name)}: parameter "{name}" value is expected to be map, got int64'
        )


def test_cluster_section_alone_means_clustered() -> None:
    """O172: its presence is enough."""
    assert settings("streaming { cluster {} }").values == {"clustered": True}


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
def test_bad_values(text: str, expected: str) -> None:
    """O136, O153, O173: Go's error messages follow the position in the file."""
    found = refusal(f"# a comment\nstreaming {{\n  {text}\n}}\n")
    assert found.startswith("stan.conf:3:")
    assert found.endswith(expected)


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
def test_forms_that_people_write(text: str, value: object) -> None:
    """O131, O133, O136: templates put everything in quotes, and people put blanks before units and count in days."""
    (found,) = settings(f"streaming {{ {text} }}").values.values()
    assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize("value", ['"text"', "1", "[]"])
def test_streaming_is_a_map(value: str) -> None:
    """O150: anything else is refused."""
    assert "expected streaming section to be a map/struct, got " in refusal(f"streaming: {value}")


def test_unknown_keys_are_warned_about() -> None:
    """O152: at every level, with their place; a variable is none."""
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


def test_names_of_sections_are_in_any_case() -> None:
    """O143, O150: keys are compared without case, and the last one wins."""
    assert settings("Streaming { id: a }\nSTREAMING { ID: b, cid: c }").values == {"cluster_id": "c"}


def test_a_file_without_streaming_is_read_as_a_whole() -> None:
    """O150: top-level keys are read as streaming keys too, and keys that only NATS knows are ignored."""
    found = settings("id: a\nport: 4222\nlimits { max_channels: 5 }")
    assert (found.values, found.warnings) == ({"cluster_id": "a", "limits.max_channels": 5}, [])


@pytest.mark.parametrize("text", ["cluster { port: 6222 }", "tls { cert_file: a }", "cluster: {}"])
def test_nats_sections_of_a_flat_file_are_not_ours(text: str) -> None:
    """O151: `cluster` and `tls` belong to NATS if they contain no streaming key."""
    assert settings(text).values == {}


def test_our_sections_of_a_flat_file() -> None:
    """O151: one streaming key makes them streaming sections, with no warning about NATS's keys."""
    found = settings("cluster { port: 6222, node_id: a }\ntls { cert_file: x, client_ca: y }")
    assert found.values == {"clustered": True, "cluster.node_id": "a", "client_tls.ca": "y"}
    assert found.warnings == []


def test_the_limits_of_all_channels_are_those_of_one() -> None:
    """O174, O175: one list of names for both."""
    assert [key.names for key in LIMITS.keys[1:]] == [key.names for key in CHANNEL_KEYS]
