"""The reference pages are complete and up to date, and generation fails if the code and its descriptions disagree."""

import re
import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import pytest
import typer

from server.admin.main import app
from server.cli.flag_table import FLAGS
from server.config.models.channel_limits import ChannelLimits, EffectiveLimits
from server.config.models.model import StoreLimits
from server.config.reading import nats_section, streaming_section
from server.config.syntax.grammar import parse_file
from server.config.table.file_keys import CHANNEL_KEYS, CHANNELS_TARGET, CHILD_KEYS, KEYS, OWN_KEYS, SECTIONS
from server.config.units import HOUR_NS
from server.monitoring.metrics.exposition import Metric, MetricType
from server.monitoring.metrics.prometheus import METRICS
from tools.generate_reference import FOLDER, ROOT, main
from tools.reference import admin, configuration, endpoints, errors, metrics, subjects
from tools.reference.document_fields import DOCUMENTS, fields_of
from tools.reference.markdown import FaultError, code, table

PAGES = ("options.md", "configuration.md", "endpoints.md", "metrics.md", "errors.md", "subjects.md", "stan-admin.md")


def text_of(name: str) -> str:
    """Return the text of a committed page."""
    return (ROOT / FOLDER / name).read_text(encoding="utf-8")


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """Return a root directory with copies of the committed pages and of the advice on errors."""
    shutil.copytree(ROOT / FOLDER, tmp_path / FOLDER)
    (tmp_path / errors.ADVICE_PATH).parent.mkdir(parents=True)
    shutil.copy(ROOT / errors.ADVICE_PATH, tmp_path / errors.ADVICE_PATH)
    return tmp_path


# The command.


def test_unknown_arguments_are_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A mistyped `--check` must not overwrite the pages."""
    assert (main(["--chekc"], copy), capsys.readouterr().err) == (2, "usage: generate_reference.py [--check]\n")


def test_committed_pages_are_up_to_date(capsys: pytest.CaptureFixture[str]) -> None:
    assert (main(["--check"], ROOT), capsys.readouterr().err) == (0, "")


def test_deleted_pages_are_recreated(copy: Path) -> None:
    for name in PAGES:
        (copy / FOLDER / name).unlink()
    assert main([], copy) == 0
    assert [name for name in PAGES if (copy / FOLDER / name).read_text(encoding="utf-8") != text_of(name)] == []


def test_check_names_stale_pages_and_changes_none(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for name in PAGES:
        (copy / FOLDER / name).write_text(text_of(name) + "more\n", encoding="utf-8")
    assert main(["--check"], copy) == 1
    lines = {f"{FOLDER}/{name} is out of date: run tools/generate_reference.py" for name in PAGES}
    assert set(capsys.readouterr().err.splitlines()) == lines
    assert all((copy / FOLDER / name).read_text(encoding="utf-8") == text_of(name) + "more\n" for name in PAGES)


def test_missing_page_is_named(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (copy / FOLDER / "subjects.md").unlink()
    assert main(["--check"], copy) == 1
    assert "subjects.md is out of date" in capsys.readouterr().err


def test_error_in_one_page_prevents_writing_any_page(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with (copy / errors.ADVICE_PATH).open("a", encoding="utf-8") as file:
        file.write('"no such text" = "advice"\n')
    (copy / FOLDER / "metrics.md").unlink()
    assert main([], copy) == 1
    assert capsys.readouterr().err == "errors.toml: 'no such text' does not occur in the source\n"
    assert not (copy / FOLDER / "metrics.md").exists()


# Completeness.


def test_every_option_is_in_the_reference() -> None:
    text = text_of("options.md")
    assert [name for flag in FLAGS for name in flag.names if f"`{flag.dashed(name)}`" not in text] == []


def test_every_key_is_in_the_reference() -> None:
    text = text_of("configuration.md")
    keys = [*KEYS, *CHANNEL_KEYS, *OWN_KEYS, *(key for section in SECTIONS for key in section.keys)]
    names = [name for key in keys for name in key.names] + sorted(CHILD_KEYS)
    assert [name for name in names if f"`{name}`" not in text] == []


def test_every_metric_is_listed_exactly_once() -> None:
    lines = text_of("metrics.md").splitlines()
    names = [metric.name for metric in METRICS]
    assert {name: sum(line.startswith(f"| `{name}` |") for line in lines) for name in names} == dict.fromkeys(names, 1)


def test_every_admin_command_is_in_the_reference() -> None:
    """Each command has a section, and each of its options is described there or in a table that it links to."""
    sections = {one.partition("\n")[0]: one for one in re.split(r"^#+ ", text_of(admin.NAME), flags=re.MULTILINE)}
    commands: list[tuple[str, Any]] = [("stan-admin", typer.main.get_command(app))]
    for name, command in commands:
        commands += [(f"{name} {word}", one) for word, one in getattr(command, "commands", {}).items()]
        text = sections[name]
        if "(#connection-options)" in text:
            text += sections["Connection options"]
        for option in re.findall(r"\[(`\S+`)\]\(#common-options\)", text):
            (row,) = (line for line in sections["Common options"].splitlines() if line.startswith(f"| {option}"))
            text += row
        words = [word for one in command.params for word in (*one.opts, one.envvar) if word and not word[0].islower()]
        assert [word for word in words if f"`{word}`" not in text] == [], name
    assert "stan-admin channels purge" in dict(commands)


def test_optional_argument_has_one_pair_of_brackets() -> None:
    assert "stan-admin manual [PAGE] [SECTION]" in text_of(admin.NAME).splitlines()


def test_every_json_field_is_named_in_its_section_in_order() -> None:
    sections = {one.partition("\n")[0]: one for one in re.split(r"(?m)^#+ ", text_of(endpoints.NAME))}
    for described in DOCUMENTS:
        first_column = " ".join(re.findall(r"(?m)^\| (.*?) \|", sections[described.title]))
        assert re.findall(r"`(\w+)`", first_column) == list(described.meanings)


def test_admin_reference_shows_usage_defaults_ranges_and_environment_variables() -> None:
    application = typer.Typer(help="Sample.", add_completion=False)
    application.callback()(lambda: None)

    @application.command()
    def trim(
        names: Annotated[list[str], typer.Argument(metavar="NAME", help="Names, or *.")],
        to: Annotated[Path, typer.Option(help="Target.")],
        keep: Annotated[int, typer.Option(min=1, envvar="KEEP", help="Messages to keep.")] = 5,
    ) -> None:
        """Trim channels."""

    lines = admin.page(application).splitlines()
    assert "stan-admin trim [OPTIONS] --to PATH NAME..." in lines
    assert "| `NAME` | Names, or \\*. May be repeated. |" in lines
    assert "| `--to` | `PATH` | required | Target. |" in lines
    assert "| `--keep` | `N` | `5` | Messages to keep. Minimum: 1. Environment variable: `KEEP`. |" in lines


# Faults.


def test_admin_commands_and_options_without_help_are_reported() -> None:
    application = typer.Typer(help="Sample.", add_completion=False)
    application.callback()(lambda: None)

    @application.command()
    def trim(keep: int = 5) -> None: ...

    with pytest.raises(FaultError) as caught:
        admin.page(application)
    assert caught.value.faults == ("stan-admin trim has no help text", "stan-admin trim --keep has no help text")


@pytest.mark.parametrize("described", DOCUMENTS, ids=lambda described: described.title)
def test_undocumented_json_field_is_reported(described: endpoints.Described) -> None:
    name, *_ = described.meanings
    meanings = {key: text for key, text in described.meanings.items() if key != name}
    with pytest.raises(FaultError) as caught:
        fields_of(replace(described, meanings=meanings))
    assert str(caught.value) == f"{described.title}: {name!r} has no description"


def test_description_of_a_removed_field_is_reported() -> None:
    described = DOCUMENTS[0]
    with pytest.raises(FaultError, match="'gone' is described but does not exist"):
        fields_of(replace(described, meanings={**described.meanings, "gone": "was there"}))


def test_documenting_json_fields_in_another_order_than_the_endpoint_is_an_error() -> None:
    """O306: clients can observe the order of the fields, so the reference must show the real one."""
    described = DOCUMENTS[0]
    with pytest.raises(FaultError, match="the fields have the order cluster_id, cluster_group, server_id"):
        fields_of(replace(described, meanings=dict(reversed(described.meanings.items()))))


def test_endpoint_missing_from_the_table_of_paths_is_reported() -> None:
    paths = [one for one in endpoints.PATHS if one.path != "/streaming/storez"]
    with pytest.raises(FaultError, match="JSON endpoints: '/streaming/storez' has no description"):
        endpoints.page(paths=paths)


def test_undocumented_parameter_is_reported() -> None:
    first, *others = endpoints.PATHS
    with pytest.raises(FaultError, match="parameters: 'colour' has no description"):
        endpoints.page(paths=[replace(first, names=("colour",)), *others])


def test_metric_without_a_section_is_reported() -> None:
    with pytest.raises(FaultError, match=r"^metrics: other_total belongs to no group$"):
        metrics.page([*METRICS, Metric(MetricType.COUNTER, "other_total", "Others.")])


def test_section_without_metrics_is_reported() -> None:
    with pytest.raises(FaultError, match=r"^metrics: group 'The process' has no metrics$"):
        metrics.page([metric for metric in METRICS if not metric.name.startswith("process_")])


@pytest.mark.parametrize(
    ("clients", "nodes", "expected"),
    [
        ({"connect": "x"}, subjects.RAFT_MEANINGS, "subjects of clients: 'ping' has no description"),
        (subjects.CLIENT_MEANINGS, {"node": "x"}, "subjects of nodes: 'join' has no description"),
        ({**subjects.CLIENT_MEANINGS, "old": "x"}, subjects.RAFT_MEANINGS, "'old' is described but does not exist"),
    ],
)
def test_undocumented_and_obsolete_subjects_are_reported(
    clients: Mapping[str, str], nodes: Mapping[str, str], expected: str
) -> None:
    with pytest.raises(FaultError, match=expected):
        subjects.page(clients, nodes)


def test_every_client_error_has_advice_and_no_advice_is_obsolete() -> None:
    first, *others = errors.client_texts()
    assert 'rejecting channel "…" because channel "…" alreay exists (different cases not allowed)' in others
    with pytest.raises(FaultError) as caught:
        errors.page({errors.CLIENTS: dict.fromkeys([*others, "gone"], "meaning")})
    assert caught.value.faults == (
        f"errors.toml: {errors.CLIENTS}: {first!r} has no description",
        f"errors.toml: {errors.CLIENTS}: 'gone' is described but does not exist",
    )


# Statements on the pages are true.


def test_example_configuration_parses_without_warnings_and_gives_the_documented_limits() -> None:
    root = parse_file("example", {}, lambda _path: configuration.EXAMPLE).root
    streaming, nats = streaming_section.read(root), nats_section.read(root)
    assert (streaming.warnings, nats.own.warnings) == ([], [])
    channels = streaming.values[CHANNELS_TARGET]
    assert isinstance(channels, Mapping)
    limits = StoreLimits.model_validate(
        {
            **{
                name.removeprefix("limits."): one
                for name, one in streaming.values.items()
                if name.startswith("limits.")
            },
            "channels": {name: ChannelLimits.model_validate(one) for name, one in channels.items()},
        }
    )
    assert limits.rules().limits_of("audit.login") == EffectiveLimits(
        max_subs=50, max_msgs=1000, max_bytes=10 << 30, max_age_ns=720 * HOUR_NS, max_inactivity_ns=0
    )


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("stan_trace", (configuration.LEVELS, "stan_trace")),
        ("limits", (configuration.LIMITS, "limits")),
        ("nats_settings", (configuration.NATS_SERVER, "nats_settings")),
        ("hb_interval_ns", (configuration.RESTART, "hb_interval")),
        ("client_tls", (configuration.RESTART, "tls")),
        ("nats_urls", (configuration.RESTART, "nats_urls")),
    ],
)
def test_documented_reload_effects_match_the_code(name: str, expected: tuple[str, str]) -> None:
    """O227."""
    assert configuration.effect_of_reload(name) == expected


def test_sample_nats_permissions_parse_and_list_the_subjects_that_the_server_subscribes_to() -> None:
    root = parse_file("permissions", {}, lambda _path: subjects.permissions("orders")).root
    settings = nats_section.read(root)
    assert settings.own.warnings == []
    (user,) = settings.child["authorization"]["users"]  # type: ignore[call-overload, index]
    assert user["permissions"]["subscribe"] == [
        "_STAN.discover.orders",
        "_STAN.discover.orders.pings",
        "_STAN.pub.orders.>",
        "_STAN.sub.orders",
        "_STAN.unsub.orders",
        "_STAN.subclose.orders",
        "_STAN.close.orders",
        "_STAN.raft.orders.>",
        "_STAN.ft.orders.>",
        "_STAN.part.orders",
        "_STAN.data.orders.>",
        "_INBOX.>",
    ]


@pytest.mark.parametrize(
    ("text", "expected"), [("", ""), ("a|b", "`a|b`"), ("`a`", "`` `a` ``")], ids=["nothing", "plain", "with backticks"]
)
def test_inline_code_preserves_backticks(text: str, expected: str) -> None:
    assert code(text) == expected


def test_vertical_bar_in_a_table_cell_is_escaped() -> None:
    assert table(("a", "b"), [(code("x|y"), "z")]) == "| a | b |\n|---|---|\n| `x\\|y` | z |\n"


def test_placeholder_in_a_table_cell_is_not_taken_for_an_html_tag() -> None:
    assert table(("a",), [("<node ID> or `<id>`",)]).endswith("| &lt;node ID> or `<id>` |\n")
