"""Follows every channel setting from the configuration, through a reload, to each place that uses or shows it."""

import json
import re
from dataclasses import fields, replace

import pytest

from server.broker.publish_gate import PublishGate
from server.cli import effective_config
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.cluster.limits import digest_of
from server.config.models.channel_limits import ChannelLimits, EffectiveLimits
from server.config.models.model import StoreLimits
from server.config.table.channel_settings import ADDED_SETTINGS, CHANNEL_SETTINGS
from server.monitoring.console.details import DETAILS
from server.node.banner import limits_lines
from server.node.reload.reloader import plan
from tests.support.leader.harness import leading
from tests.support.leader.monitored_leader import read, source_of
from tests.support.setting_samples import SAMPLES
from tests.unit.server.monitoring.page_harness import page

REQUIRED_FLAGS = {"min_age": ["--remove_acked"], "keep_for": ["--remove_acked"]}
"""The flags without which a setting is refused."""


def configured(path, flags, *, everywhere="", wildcard=""):
    path.write_text(f'streaming {{ store_limits {{\n{everywhere}\nchannels {{ "*": {{ {wildcard} }} }} }} }}')
    return evaluate(parse(["-c", str(path), *flags], FLAGS).given, {}).options


def reload(leader, limits):
    leader.leadership.adopt_limits(limits)
    leader.loop.run()


@pytest.fixture
def checked(monkeypatch):
    """Record the channel's limits at each publish that the gate checks, as opposed to those of the fast path."""
    seen = []
    admit = PublishGate.admit

    def recording(gate, message, *arguments, **keywords):
        seen.append(gate.channels.limits.for_name(message.subject))
        return admit(gate, message, *arguments, **keywords)

    monkeypatch.setattr(PublishGate, "admit", recording)
    return seen


def test_each_model_has_a_field_for_every_row_of_the_option_table():
    declared = {setting.field for setting in CHANNEL_SETTINGS}
    assert set(StoreLimits.model_fields) - {"max_channels", "channels"} == declared
    assert set(ChannelLimits.model_fields) == declared
    assert {field.name for field in fields(EffectiveLimits)} - {"keeps_for_all", "stays_work_queue"} == declared


@pytest.mark.parametrize("setting", ADDED_SETTINGS, ids=lambda setting: setting.key)
def test_added_setting_is_off_by_default(setting):
    assert not getattr(StoreLimits(), setting.field)
    assert not getattr(EffectiveLimits(0, 0, 0, 0, 0), setting.field)


@pytest.mark.spec("O1135", "O1136")
@pytest.mark.parametrize("origin", ["flag", "everywhere", "wildcard"])
@pytest.mark.parametrize("setting", CHANNEL_SETTINGS, ids=lambda setting: setting.key)
def test_setting_takes_effect_at_a_reload_and_is_shown(setting, origin, tmp_path, checked):
    sample = SAMPLES[setting.kind]
    flags = REQUIRED_FLAGS.get(setting.key, [])
    old = configured(tmp_path / "old", flags)
    if origin == "flag":
        new = configured(tmp_path / "new", [*flags, f"--{setting.key}={sample.flag}"])
    else:
        new = configured(tmp_path / "new", flags, **{origin: f"{setting.key}: {json.dumps(sample.in_file)}"})

    before = old.limits.rules().global_limits
    after = replace(before, **{setting.field: sample.value})
    assert new.limits.rules().limits_of("foo") == after != before
    assert new.limits.rules().limits_of("not.matched") == (before if origin == "wildcard" else after)
    assert digest_of(new.limits) != digest_of(old.limits)

    changes = plan(old, new)
    assert (changes.changes_limits, changes.ignored) == (True, {})
    with leading(limits=old.limits) as leader:
        publisher = leader.client()
        publisher.publish("foo", 3)
        assert checked == [before]

        reload(leader, changes.options.limits)
        publisher.publish("foo")
        assert leader.leadership.components.limits.of("foo") == after
        assert checked == [before, after]

        source = source_of(leader)
        source.current = changes.options
        assert_monitoring_shows(source, setting, sample)

        for name in after.keep_for:  # the list stays while one of its services has yet to subscribe (O1550)
            publisher.subscribe("foo", name, durable=name)
        reload(leader, old.limits)
        assert leader.leadership.components.limits.of("foo") == before

    assert_configuration_test_shows(new, setting, sample)
    (row,) = set(limits_lines(new.limits)) - set(limits_lines(old.limits))
    assert row.endswith(f" {sample.text}")
    assert len(row) == (32 if origin == "wildcard" else 30), "add a shorter label to the banner's _LABELS"


def assert_monitoring_shows(source, setting, sample):
    as_json = json.dumps(sample.value)
    key = "max_subscriptions" if setting.key == "max_subs" else setting.key
    assert json.dumps(page(source, "storez")["limits"]["channels"]["*"][key]) == as_json

    details = read(source, DETAILS)
    assert json.dumps(details["limits"][setting.field]) == as_json
    if setting in ADDED_SETTINGS:
        assert details["settings"][setting.key] == sample.text


def assert_configuration_test_shows(options, setting, sample):
    document = effective_config.document(options)
    assert document["store_limits"]["channels"]["*"][setting.key] == sample.in_file

    lines = effective_config.text(document).strip().splitlines()
    *_, heading, _, row = (re.split(r"  +", line.strip()) for line in lines)
    assert row[heading.index(setting.key)] == sample.in_table


@pytest.mark.spec("O1136")
def test_reload_leaves_an_unchanged_channel_on_the_fast_path(checked):
    with leading() as leader:
        publisher = leader.client()
        publisher.publish("foo")
        reload(leader, StoreLimits(channels={"bar": ChannelLimits(max_msgs=1)}))
        publisher.publish("foo")
        assert (len(checked), leader.channel("foo").count) == (1, 2)


@pytest.mark.spec("O1135")
def test_banner_shows_where_redelivery_settings_are_turned_off():
    entry = ChannelLimits(max_deliveries=0, dead_letters="", redelivery_backoff_ns=())
    limits = StoreLimits(max_deliveries=3, dead_letters="dead", redelivery_backoff_ns=(1,), channels={"a": entry})
    assert limits_lines(limits)[-4:-1] == [
        " |-> Deliveries        unlimited",
        " |-> Dead letters           none",
        " |-> Backoff                none",
    ]
