"""When the embedded JetStream fsyncs each write."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.embedded.nats_jetstream import fsyncs_each_write, has_default_sync
from server.node.component_options import child_config

FILE = "-st FILE -dir d"
MIRROR = 'streaming { jetstream { mirror: ["a"] } }\n'
ALWAYS = {"sync_interval": "always"}


@pytest.mark.spec("O1600")
@pytest.mark.parametrize(
    ("line", "text", "section", "is_default"),
    [
        (FILE, MIRROR, ALWAYS, True),
        (f"{FILE} -js", MIRROR, ALWAYS, True),
        (FILE, 'streaming { jetstream { source: ["a=A"] } }', ALWAYS, True),
        (FILE, MIRROR + "jetstream { max_file: 5 }", {"max_file": 5} | ALWAYS, True),
        (f"{FILE} -clustered -cluster_node_id a -cluster_bootstrap -file_sync=false", MIRROR, ALWAYS, True),
        (f"{FILE} -clustered -cluster_node_id a -cluster_bootstrap -cluster_sync=false", MIRROR, True, False),
        (f"{FILE} -file_sync=false", MIRROR, True, False),
        ("-st MEMORY", MIRROR, True, False),
        (f"{FILE} -js", "", True, False),
        (f"{FILE} -js", 'streaming { jetstream { mirror: ["a"], url: "nats://127.0.0.1:1" } }', True, False),
        (FILE, MIRROR + 'jetstream { sync_interval: "2m" }', {"sync_interval": "2m"}, False),
        (FILE, MIRROR + 'jetstream { sync: "1s" }', {"sync": "1s"}, False),
        ("-st MEMORY", MIRROR + "jetstream { sync_interval: always }", ALWAYS, False),
    ],
)
def test_jetstream_fsyncs_if_the_store_does(
    tmp_path: Path, line: str, text: str, section: object, is_default: bool
) -> None:
    path = tmp_path / "stan.conf"
    path.write_text(text or "port: 4222")
    options = evaluate(parse(["-c", str(path), *line.split()], FLAGS).given, {}).options

    assert child_config(options).settings["jetstream"] == section
    assert has_default_sync(options) == is_default
    assert fsyncs_each_write(options) == (section == ALWAYS or is_default)
