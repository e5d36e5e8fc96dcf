"""The effective configuration that `-t` prints."""

import io
import json
from pathlib import Path

import pytest

from server.cli.effective_config import document, text
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.cli.main import main
from server.config.models.model import Options
from server.config.table.channel_settings import CHANNEL_SETTINGS

FILE = """
listen: "127.0.0.1:-1"
http: 8222
cluster { listen: "0.0.0.0:6222", authorization { user: u, password: qzjx } }
leafnodes { port: 7422 }
websocket { host: "::1", Port: 9222, no_tls: true }
gateway { name: orders }
streaming {
  id: orders, store: file, dir: data
  store_limits {
    max_channels: 0, max_age: "24h", max_deliveries: 3
    channels { ">": { max_subs: 50 }, "a.>": { max_age: "720h", dead_letters: "dead.{channel}" }, a.b: { max_msgs: 7 } }
  }
  jetstream { mirror: ["a.>"] }
  cluster { node_id: a, peers: [a, b, c], log_path: /log }
}
"""
"""Inheritance over three steps, and every kind of address."""


def options(words: str, file: Path | None = None) -> Options:
    """Return the options that a command line results in."""
    return evaluate(parse([*([] if file is None else ["-c", str(file)]), *words.split()], FLAGS).given, {}).options


@pytest.mark.spec("O107")
def test_cluster_configuration_shows_inherited_limits_and_resolved_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c").write_text(FILE)
    found = document(options("", tmp_path / "c"))
    limits = found.pop("store_limits")
    assert limits.pop("max_channels") == 0
    channels = limits.pop("channels")
    assert found == {
        "cluster_id": "orders",
        "store": "FILE",
        "dir": f"{tmp_path}/data",
        "database": None,
        "cluster": {"group": None, "node_id": "a", "peers": ("b", "c"), "log_path": "/log"},
        "ft_group": None,
        "partitioning": False,
        "jetstream": {
            "mirror": ("a.>",),
            "streams": (),
            "source": (),
            "refuse_publishes": True,
            "mirror_targets": [{"channel": "a.>", "subject": "a.>", "stream": None}],
        },
        "nats_servers": [],
        "listens": {
            "clients": "nats://127.0.0.1:-1",
            "monitoring": "http://127.0.0.1:8222",
            "routes": "0.0.0.0:6222",
            "leafnodes": "0.0.0.0:7422",
            "websockets": "[::1]:9222",
        },
    }
    released = {
        "max_subs": 1000,
        "max_msgs": 1_000_000,
        "max_bytes": 1_024_000_000,
        "max_age": "24h0m0s",
        "max_inactivity": "0s",
        "max_deliveries": 3,
        "dead_letters": "",
        "redelivery_backoff": [],
        "remove_acked": False,
        "min_age": "0s",
        "refuse_when_full": False,
        "single_active": False,
        "keep_for": [],
    }
    assert {key: limits[key] for key in released} == released
    assert list(limits) == [setting.key for setting in CHANNEL_SETTINGS]
    assert list(channels) == [">", "a.>", "a.b"]
    inherited = {"max_subs": 50, "max_age": "720h0m0s", "dead_letters": "dead.{channel}"}
    assert channels["a.b"] == limits | inherited | {"max_msgs": 7}


@pytest.mark.spec("O107")
def test_table_has_one_line_per_setting_and_channel_and_omits_unused_columns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c").write_text(FILE.replace("a.b", "a." + "b" * 200))
    lines = [line.split() for line in text(document(options("", tmp_path / "c"))).splitlines()]
    assert ["cluster", "ID", "orders"] in lines
    assert ["max_channels", "unlimited"] in lines
    assert ["channels", "mirrored", "in", "JetStream", "a.>"] in lines
    assert ["address", "for", "clients", "nats://127.0.0.1,", "any", "free", "port"] in lines
    assert ["all", "others", "1000", "1000000", "976.56", "MB", "24h0m0s", "unlimited", "3", "(dropped)"] in lines
    assert ["a." + "b" * 200, "50", "7", "976.56", "MB", "720h0m0s", "unlimited", "3", "dead.{channel}"] in lines
    assert "max_deliveries" not in text(document(options("")))
    (tmp_path / "c").write_text("streaming { store_limits { channels { a: { max_deliveries: 3 } } } }")
    *_, others, one, _ = text(document(options("", tmp_path / "c"))).splitlines()
    assert (others.split()[-2:], one.split()[-2:]) == (["unlimited", "-"], ["3", "(dropped)"])


@pytest.mark.spec("O107", "O243")
@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("-ns nats://u:qzjx@h:1,tls://qzjx@i", {"nats_servers": ["nats://h:1", "tls://i:4222"], "listens": {}}),
        ("-ns nats://h:1 -m 1 -a ::1", {"listens": {"monitoring": "http://[::1]:1"}}),
        ("-dir d", {"store": "MEMORY", "dir": None, "cluster": None}),
        ("-st FILE -dir /d --ft_group g", {"store": "FILE", "dir": "/d", "ft_group": "g"}),
        (
            "-st SQL -sql_driver mysql -sql_source u:qzjx@tcp(db)/stan",
            {"store": "SQL", "dir": None, "database": 'mysql database "stan" at db:3306'},
        ),
        ("--user u --pass qzjx --encryption_key qzjx --profile 7 -cluster nats://u:qzjx@:6222", {}),
    ],
)
def test_external_nats_database_and_group_settings_are_shown_without_secrets(
    words: str, shown: dict[str, object]
) -> None:
    found = document(options(words))
    assert found | shown == found
    assert "qzjx" not in json.dumps(found) + text(found)


@pytest.mark.spec("O107", "O474")
def test_cluster_group_shows_its_name_and_only_its_listed_channels(tmp_path: Path) -> None:
    (tmp_path / "c").write_text(
        "streaming { store: file, dir: d, partitioning: true, store_limits { channels { a: {} } }, "
        "cluster { group: eu } }"
    )
    shown = text(document(options("", tmp_path / "c")))
    assert [line.split()[-1] for line in shown.splitlines() if line.startswith("cluster group")] == ["eu"]
    assert "all others" not in shown


@pytest.mark.spec("O107")
def test_configuration_goes_to_stdout_and_the_verdict_to_stderr(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["-t"]) == 0
    table, said = capfd.readouterr()
    assert said == "nats-streaming-server: configuration is valid\n"
    assert main(["-t", "--json", "-cid", "größe"]) == 0
    found, said = capfd.readouterr()
    assert said == "nats-streaming-server: configuration is valid\n"
    assert json.loads(found)["cluster_id"] == "größe"
    assert table == text(json.loads(found) | {"cluster_id": "test-cluster"})
    assert main(["-t", "--json", "-mc", "-1"]) == 1
    assert capfd.readouterr().out == ""


@pytest.mark.spec("O107")
def test_characters_that_the_terminal_cannot_encode_are_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    written = io.BytesIO()
    monkeypatch.setattr("sys.stdout", io.TextIOWrapper(written, encoding="latin-1"))
    assert main(["-t", "-cid", "größe世"]) == 0
    assert "größe\\u4e16\n".encode("latin-1") in written.getvalue()


@pytest.mark.spec("O107")
def test_json_without_the_check_option_causes_a_warning() -> None:
    assert evaluate(parse(["--json"], FLAGS).given, {}).warnings == ("Options without effect: --json",)


@pytest.mark.spec("O892")
def test_work_queue_settings_have_a_column_only_if_they_are_used(tmp_path: Path) -> None:
    (tmp_path / "c").write_text('streaming { store_limits { channels { a: { remove_acked: true, min_age: "1s" } } } }')
    *_, names, others, one, _ = text(document(options("--single_active", tmp_path / "c"))).splitlines()
    assert [line.split()[-4:] for line in (names, others, one)] == [
        ["max_inactivity", "remove_acked", "min_age", "single_active"],
        ["unlimited", "false", "-", "true"],
        ["unlimited", "true", "1s", "true"],
    ]
    *_, names, others, _ = text(document(options("--remove_acked --keep_for a,b:g"))).splitlines()
    assert (names.split()[-1], others.split()[-2:]) == ("keep_for", ["a", "b:g"])
    assert text(document(options(""))).splitlines()[-3].split()[-1] == "max_inactivity"


@pytest.mark.spec("O107")
def test_each_mirror_is_shown_with_its_subject_and_stream(tmp_path: Path) -> None:
    """A prefix without a final dot is easy to overlook."""
    mirrors = 'prefix: js, mirror: [orders.eu, "bills.>"], streams: ["bills.us=US", "bills.eu=EU"]'
    (tmp_path / "c").write_text(f'streaming {{ jetstream {{ {mirrors}, source: ["bills.eu=EU"] }} }}')
    settings, table, *_ = text(document(options("", tmp_path / "c"))).split("\n\n")
    assert [line.split(maxsplit=2) for line in map(str.strip, table.splitlines()[1:])] == [
        ["orders.eu", "jsorders.eu", "orders-eu"],
        ["bills.>", "jsbills.>", "(named after each channel)"],
        ["bills.us", "jsbills.us", "US"],
    ]
    assert "publishes to channels with a source refused" in " ".join(settings.split())
    assert "publishes" not in text(document(options("")))


def test_channels_that_prefer_the_same_stream_name_show_the_other_one_too(tmp_path: Path) -> None:
    file = tmp_path / "stan.conf"
    file.write_text('streaming { store: file, dir: data, jetstream { mirror: ["a.b", "a-b", "c"] } }')
    shown = text(document(options("", file)))
    assert (shown.count("a-b, or a-b-"), shown.count("if that is taken")) == (2, 2)
