"""Options of mirrors in JetStream."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import Evaluation
from server.errors import OptionError


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"mirror": ("orders..eu",)}, 'invalid channel to mirror "orders..eu"'),
        ({"source": ("orders",)}, 'invalid source "orders": expected a channel and a stream'),
        ({"source": ("orders.*=ORDERS",)}, "invalid source"),
        ({"source": ("a=A:a.b",)}, 'or with a subject, "orders.new=ORDERS/orders.new"'),
        ({"source": ("a=A/",)}, 'invalid subject "" in source "a=A/", allowed: one NATS subject'),
        *(({"source": (f"a=A/{one}",)}, "invalid subject") for one in ("a, b", "a..b", ">.a", "a*", "a\u200b")),
        ({"source": ("a=A/x", "a=A/y")}, 'channel "a" has the sources "a=A/x" and "a=A/y", allowed: one'),
        ({"source": ("a=A/x", "a=A")}, "allowed: one"),
        (
            {"mirror": ("orders.>", "orders.eu"), "source": ("orders.eu=X",)},
            'channel "orders.eu" cannot be mirrored and have a source',
        ),
        ({"mirror": (">",), "streams": ("orders",)}, "expected a channel without wildcards and a stream"),
        ({"mirror": (">",), "streams": ("a.*=A",)}, "expected a channel without wildcards and a stream"),
        ({"mirror": (">",), "streams": ("a=A B",)}, '"a=A B" in streams: the name of a stream must be 1 to 255 bytes'),
        ({"mirror": (">",), "streams": ("a=A", "a=B")}, 'channel "a" is listed twice'),
        ({"mirror": (">",), "streams": ("a=A", "b=A")}, 'channel "a" has the same stream'),
        ({"mirror": ("a.*",), "streams": ("a=A",)}, 'channel "a" is not mirrored'),
        ({"replicas": 0}, "replicas of a stream must be 1 to 5, got 0"),
        ({"replicas": 6}, "replicas of a stream must be 1 to 5, got 6"),
        ({"prefix": "a b."}, "invalid mirror prefix"),
        ({"prefix": "p" * 1025}, "mirror prefix is too long: it has 1025 bytes, at most 1024"),
        ({"domain": "*"}, "invalid JetStream domain"),
    ],
)
def test_invalid_options_are_refused_with_the_allowed_values(fields: dict[str, object], text: str) -> None:
    with pytest.raises(OptionError) as caught:
        JetStreamOptions.model_validate(fields)
    assert text in str(caught.value)


def evaluated(directory: Path, text: str, flag: str = "c", **flags: tuple[str, ...]) -> Evaluation:
    (directory / "stan.conf").write_text(text)
    return evaluate({flag: str(directory / "stan.conf"), **flags}, {})


@pytest.mark.spec("O755")
def test_streams_maps_channels_to_streams_and_an_equals_sign_in_mirror_causes_a_warning(tmp_path: Path) -> None:
    found = evaluated(tmp_path, 'streaming { jetstream { mirror: ["a=b", "c.>"], streams: ["a=b=A", "c.d=D"] } }')
    assert found.options.jetstream.mirror == ("a=b", "c.>")
    assert found.options.jetstream.stream_names() == {"a=b": "A", "c.d": "D"}
    assert ['Entry "a=b" of mirror' in warning for warning in found.warnings] == [True]


@pytest.mark.spec("O755")
@pytest.mark.parametrize(
    ("written", "urls"),
    [
        ('""', ()),
        ('"nats://u:hush,1@a:1"', ("nats://u:hush,1@a:1",)),
        ('"nats://u:hush@a:1, tls://u:hush,1@b,c"', ("nats://u:hush@a:1", "tls://u:hush,1@b:4222", "nats://c:4222")),
        ('["nats://u:hush@a:1", "b"]', ("nats://u:hush@a:1", "nats://b:4222")),
    ],
)
def test_comma_in_a_password_does_not_separate_urls(tmp_path: Path, written: str, urls: tuple[str, ...]) -> None:
    found = evaluated(tmp_path, f"streaming {{ jetstream {{ url: {written} }} }}")
    assert found.options.jetstream.url == urls
    assert "hush" not in repr(found)


@pytest.mark.parametrize("written", ['["nats://a:1", "nats://u:hush/@b"]', '"nats://a:1,nats://u:hush@b\u200b"'])
def test_a_malformed_url_is_shown_without_its_password(tmp_path: Path, written: str) -> None:
    with pytest.raises(OptionError, match=r"stan\.conf:1:") as caught:
        evaluated(tmp_path, f"streaming {{ jetstream {{ url: {written} }} }}")
    assert "hush" not in str(caught.value)


@pytest.mark.spec("O756")
@pytest.mark.parametrize("flag", ["c", "sc"])
def test_top_level_jetstream_mirror_key_is_refused_if_nats_is_embedded(tmp_path: Path, flag: str) -> None:
    """The top-level `jetstream` section configures the embedded NATS server, which has no `mirror` key.

    With an external NATS server, the key takes effect if the file has no `streaming` section.
    """
    text, external = "jetstream { domain: hub, mirror: [a] }\n", ("nats://127.0.0.1:7",)
    for rest in ("", "streaming {}"):
        with pytest.raises(OptionError, match=r'stan\.conf:1:\d+: key "mirror" belongs in streaming \{ jetstream'):
            evaluated(tmp_path, text + rest, flag)
    flat = evaluated(tmp_path, text, flag, ns=external)
    assert (flat.options.jetstream.mirror, flat.warnings) == (("a",), ())
    assert "belongs in streaming" in evaluated(tmp_path, text + "streaming {}", flag, ns=external).warnings[0]


@pytest.mark.spec("O745")
def test_subject_of_a_source_follows_the_first_slash() -> None:
    options = JetStreamOptions(source=("a=A=:1", "b=B/x/y=z.*.>"))
    assert (options.sources(), options.source_subjects()) == ({"a": "A=:1", "b": "B"}, {"b": "x/y=z.*.>"})
    assert options.warnings() == ()


def test_a_source_that_a_later_entry_overrides_is_reported() -> None:
    (warning,) = JetStreamOptions(source=("a=A", "a=B", "b=B", "b=B")).warnings()
    assert warning.startswith('Entry "a=A" of source is ignored')


@pytest.mark.parametrize(("setting", "has_prefix"), [("", False), ('prefix: ""', True), ('prefix: "js."', True)])
def test_an_empty_prefix_differs_from_none(tmp_path: Path, setting: str, *, has_prefix: bool) -> None:
    found = evaluated(tmp_path, f"streaming {{ jetstream {{ mirror: [a]\n{setting} }} }}")
    assert found.options.jetstream.has_prefix is has_prefix


@pytest.mark.spec("O735")
@pytest.mark.parametrize(
    ("settings", "refuses", "warnings"),
    [
        ('source: ["a=A"]', True, 0),
        ('source: ["a=A"], refuse_publishes: false', False, 0),
        ("mirror: [a]", True, 0),
        ("mirror: [a], refuse_publishes: true", True, 1),
    ],
)
def test_publishes_are_refused_by_default_and_only_a_needless_setting_causes_a_warning(
    tmp_path: Path, settings: str, *, refuses: bool, warnings: int
) -> None:
    found = evaluated(tmp_path, f"streaming {{ jetstream {{ {settings} }} }}")
    assert (found.options.jetstream.refuse_publishes, len(found.warnings)) == (refuses, warnings)
