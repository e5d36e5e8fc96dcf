"""The effective limits of a channel, checked with tables and against a slow reference."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.config.models.channel_limits import ChannelLimits, EffectiveLimits, LimitRules, is_pattern
from server.config.models.model import StoreLimits
from server.errors import OptionError
from tests.support.effort import examples

MINUTE_NS = 60 * 10**9
GLOBAL = EffectiveLimits(max_subs=1, max_msgs=2, max_bytes=3, max_age_ns=4, max_inactivity_ns=5)
NAMES = tuple(name for name, field in ChannelLimits.model_fields.items() if field.annotation == int | None)
"""The names of the numeric channel limits."""


def msgs(entries, channel):
    """Return the effective max_msgs of `channel`, given entries that set only that limit."""
    limits = {name: ChannelLimits(max_msgs=value) for name, value in entries.items()}
    return LimitRules(GLOBAL, limits).limits_of(channel).max_msgs


def test_dead_letter_and_backoff_settings_are_inherited_like_limits():
    """Each setting is inherited separately, and an empty value overrides that of a wider pattern."""
    rules = StoreLimits(
        max_deliveries=3,
        channels={
            "orders.>": ChannelLimits(dead_letters="dead.{channel}", redelivery_backoff_ns=(1, 2)),
            "orders.eu": ChannelLimits(max_deliveries=5, redelivery_backoff_ns=()),
        },
    ).rules()
    found = rules.limits_of("orders.eu")
    assert (found.max_deliveries, found.redelivery_backoff_ns) == (5, ())
    assert found.dead_letter_channel("orders.eu") == "dead.orders.eu"
    assert rules.limits_of("other").dead_letter_channel("other") == ""


@pytest.mark.parametrize(
    "name", ["{channel}", "a b", "dead.*", "dead..{channel}", "{Channel}/x", "dead.{chanel}", "dead.{channel"]
)
def test_invalid_dead_letter_channel_is_refused(name):
    for model in (ChannelLimits, StoreLimits):
        with pytest.raises(OptionError, match=r"^invalid dead-letter channel .*the name of another channel"):
            model(dead_letters=name)


def test_zero_backoff_is_refused():
    for model in (ChannelLimits, StoreLimits):
        with pytest.raises(OptionError, match=r"^redelivery backoff must be positive, got 0s$"):
            model(redelivery_backoff_ns=(5, 0))


# ---- tables


@pytest.mark.spec("O505")
def test_unset_channel_limits_are_inherited_from_the_next_wider_pattern_and_then_the_global_limits():
    """An explicit zero means unlimited, and is not replaced by an inherited value."""
    limits = StoreLimits(
        max_msgs=100,
        max_age_ns=60 * MINUTE_NS,
        channels={
            "a.>": ChannelLimits(max_msgs=10),
            "a.*": ChannelLimits(max_age_ns=5 * MINUTE_NS),
            "a.b": ChannelLimits(max_msgs=0),
            "c": ChannelLimits(),
        },
    )
    found = {name: limits.rules().limits_of(name) for name in ("a.x.y", "a.x", "a.b", "c", "z", "a")}
    assert {name: (one.max_msgs, one.max_age_ns // MINUTE_NS) for name, one in found.items()} == {
        "a.x.y": (10, 60),
        "a.x": (10, 5),
        "a.b": (0, 5),
        "c": (100, 60),
        "z": (100, 60),
        "a": (100, 60),
    }
    assert {(one.max_subs, one.max_bytes, one.max_inactivity_ns) for one in found.values()} == {
        (1000, 1_024_000_000, 0)
    }


WIDE_TO_NARROW = (">", "*.>", "*.*", "*.bar", "foo.>", "foo.*", "foo.bar")


@pytest.mark.spec("B333")
@pytest.mark.parametrize("count", range(1, len(WIDE_TO_NARROW) + 1))
def test_narrowest_matching_pattern_wins_in_any_order_of_entries(count):
    """Patterns are compared token by token, from the left."""
    entries = {name: 100 + index for index, name in enumerate(WIDE_TO_NARROW[:count])}
    assert msgs(entries, "foo.bar") == 99 + count
    assert msgs(dict(reversed(entries.items())), "foo.bar") == 99 + count


@pytest.mark.spec("B333")
@pytest.mark.parametrize("count", range(20))
def test_entries_of_other_channels_do_not_affect_the_result(count):
    others = {f"a{number:02}.*": 1 for number in range(count)}
    assert msgs(others | {"foo.>": 7, "foo.*": 8}, "foo.bar") == 8


@pytest.mark.spec("B333")
def test_each_limit_comes_from_the_narrowest_entry_that_sets_it():
    rules = LimitRules(
        GLOBAL,
        {
            ">": ChannelLimits(max_subs=10, max_msgs=10, max_bytes=10, max_age_ns=10),
            "*.bar": ChannelLimits(max_subs=20, max_msgs=20, max_bytes=20),
            "foo.>": ChannelLimits(max_subs=30, max_msgs=30),
            "foo.*": ChannelLimits(max_subs=40),
            "foo.bar": ChannelLimits(),
        },
    )
    assert rules.limits_of("foo.bar") == EffectiveLimits(40, 30, 20, 10, 5)


@pytest.mark.spec("B333")
@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        (">", ("a", "a.b"), ()),
        ("*", ("a", "$x"), ("a.b",)),
        ("foo.*", ("foo.a",), ("foo", "foo.a.b", "bar.a", "fo.a")),
        ("foo.>", ("foo.a", "foo.a.b"), ("foo", "bar.a", "foox.a")),
        ("*.>", ("a.b", "a.b.c"), ("a",)),
        ("a.*.c.>", ("a.b.c.d", "a.x.c.d.e"), ("a.b.c", "a.b.x.d", "a.b.b.c.d")),
        ("foo", ("foo",), ("Foo", "foo.bar", "fo")),
    ],
)
def test_star_matches_one_token_and_gt_matches_the_rest(pattern, matching, others):
    assert [msgs({pattern: 7}, name) for name in matching] == [7] * len(matching)
    assert [msgs({pattern: 7}, name) for name in others] == [GLOBAL.max_msgs] * len(others)


@pytest.mark.spec("O505")
@pytest.mark.parametrize(
    ("entries", "channel", "expected"),
    [
        ({"*.*": 7, "foo.>": None}, "foo.a.b", 7),
        ({">": 5, "*.*": 7, "foo.>": None}, "foo.a.b", 7),
        ({">": 5, "*.*": 7, "foo.>": 8}, "foo.a.b", 8),
        ({">": 5, "*.*": 7}, "foo.a.b", 5),
        ({"*.*": 7, "foo.>": None, "foo.a.>": None}, "foo.a.b.c", 7),
        ({"foo.*": 7, "foo.>": None}, "foo.a.b", GLOBAL.max_msgs),
        ({"*.*": 0, "foo.>": None}, "foo.a.b", 0),
    ],
)
def test_wildcard_pattern_inherits_limits_from_patterns_that_match_it_as_a_channel_name(entries, channel, expected):
    """To find what a pattern inherits, the server treats the pattern as a literal channel name.

    The name `foo.>` has two tokens, so it inherits from `*.*`. A pattern never inherits from a narrower one, such as
    `foo.*`.
    """
    assert msgs(entries, channel) == expected


@pytest.mark.spec("O506", "B332", "O177")
@pytest.mark.parametrize("value", [1, 2, 50, 0])
def test_entry_may_be_higher_or_lower_than_the_global_limit_or_unlimited(value):
    assert LimitRules(GLOBAL, {"foo": ChannelLimits(max_msgs=value)}).limits_of("foo") == EffectiveLimits(
        1, value, 3, 4, 5
    )


@pytest.mark.spec("B336")
def test_negative_channel_limit_means_unlimited():
    """Configurations of the original use -1 for no limit."""
    entry = ChannelLimits(**dict.fromkeys(set(NAMES) - {"min_age_ns"}, -1))
    assert LimitRules(GLOBAL, {"foo": entry}).limits_of("foo") == EffectiveLimits(0, 0, 0, 0, 0, 0)


@pytest.mark.spec("O176")
@pytest.mark.parametrize("name", ["foo", "foo.bar", ">", "*", "foo.*", "*.foo", "foo.>", "*.*.>", "$x.é", "x" * 255])
def test_channel_names_and_whole_token_wildcards_are_valid_patterns(name):
    assert is_pattern(name)


@pytest.mark.spec("O176", "O471")
@pytest.mark.parametrize(
    "name",
    ["", ".", "foo.", ".foo", "foo..bar", "foo*", "f>o", "foo.>.bar", ">.>", "a b", "a/b", "a\n", "é" * 128, "\udcff"],
)
def test_malformed_patterns_are_invalid(name):
    assert not is_pattern(name)


# ---- reference


def stands_for(pattern, name):
    """Return whether `pattern` matches `name`, using a regular expression as an independent check."""
    parts = {"*": "[^.]+", ">": r"[^.]+(?:\.[^.]+)*"}
    return (
        re.fullmatch(r"\.".join(parts.get(token, re.escape(token)) for token in pattern.split(".")), name) is not None
    )


def width(name):
    """Return a sort key that orders patterns from the widest to the narrowest."""
    return name.translate({ord(">"): "\x01", ord("*"): "\x02"}).split(".")


def reference(entries, channel):
    """Compute the limits of `channel` naively: collect all matching entries, and take the narrowest for each limit."""
    found = {name for name in entries if stands_for(name, channel)}
    while True:
        above = {
            name for one in found for name in entries if stands_for(name, one) and width(name) < width(one)
        } - found
        if not above:
            break
        found |= above
    limits = {name: getattr(GLOBAL, name) for name in NAMES}
    for entry in sorted(found, key=width):
        for name in NAMES:
            if getattr(entries[entry], name) is not None:
                limits[name] = getattr(entries[entry], name)
    return EffectiveLimits(**limits)


tokens = st.lists(st.sampled_from("ab"), min_size=1, max_size=4)
patterns = st.builds(
    lambda head, tail: ".".join(head + tail),
    st.lists(st.sampled_from("ab*"), min_size=1, max_size=4),
    st.sampled_from([[], [], [">"]]),
) | st.just(">")
values = st.none() | st.integers(0, 9)
limits = st.builds(ChannelLimits, **dict.fromkeys(NAMES, values))


@pytest.mark.spec("B333", "O505")
@pytest.mark.slow
@settings(max_examples=examples(150))
@given(st.dictionaries(patterns, limits, max_size=12), tokens.map(".".join))
def test_limits_of_any_channel_match_the_reference(entries, channel):
    assert LimitRules(GLOBAL, entries).limits_of(channel) == reference(entries, channel)


# ---- entries


@pytest.mark.spec("O323", "O505")
@pytest.mark.parametrize(
    ("entries", "name", "expected"),
    [
        ({"foo": 7}, "foo", 7),
        ({"foo": None}, "foo", GLOBAL.max_msgs),
        ({"foo.*": 7, "foo.a": None}, "foo.a", 7),
        ({"foo.>": 7}, "foo.>", 7),
        ({"foo.>": None, "*.*": 7}, "foo.>", 7),
        ({"foo.>": None, "foo.*": 7}, "foo.>", GLOBAL.max_msgs),
        ({"foo.*": None, "foo.>": 7}, "foo.*", 7),
        ({"foo.*": None, "foo.a": 7}, "foo.*", GLOBAL.max_msgs),
        ({">": 5, "foo.>": 0}, "foo.>", 0),
        ({"*.*": 7, "foo.>": None, "foo.a.>": None}, "foo.a.>", 7),
    ],
)
def test_entry_inherits_from_wider_entries_but_not_from_narrower_ones(entries, name, expected):
    limits = {one: ChannelLimits(max_msgs=value) for one, value in entries.items()}
    assert LimitRules(GLOBAL, limits).limits_of_entry(name).max_msgs == expected


def test_asking_for_the_limits_of_an_unknown_entry_raises():
    with pytest.raises(KeyError):
        LimitRules(GLOBAL, {"foo.>": ChannelLimits()}).limits_of_entry("foo.a")


def entry_reference(entries, name):
    """Compute the limits of an entry naively, from itself and all wider entries that match it."""
    found, new = set(), {name}
    while new:
        found |= new
        new = {
            wider for one in new for wider in entries if stands_for(wider, one) and width(wider) < width(one)
        } - found
    chosen = {name: getattr(GLOBAL, name) for name in NAMES}
    for entry in sorted(found, key=width):
        chosen.update({one: value for one in NAMES if (value := getattr(entries[entry], one)) is not None})
    return EffectiveLimits(**chosen)


@pytest.mark.spec("O323", "O505")
@pytest.mark.slow
@settings(max_examples=examples(150))
@given(st.dictionaries(patterns | tokens.map(".".join), limits, min_size=1, max_size=12))
def test_limits_of_any_entry_match_the_reference(entries):
    rules = LimitRules(GLOBAL, entries)
    assert {name: rules.limits_of_entry(name) for name in entries} == {
        name: entry_reference(entries, name) for name in entries
    }
