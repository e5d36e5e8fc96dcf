"""The table of commands, and the options that commands have in common."""

import subprocess
import sys
from collections.abc import Iterable, Iterator

import click
import pytest
import typer

from raft.consensus import admission
from server.admin import cluster
from server.admin.main import COMMANDS, SUMMARIES, app, canonical
from tests.support.commands.admin_process import in_process

READING = {
    "backups",
    "channels info",
    "channels ls",
    "clients ls",
    "cluster peers",
    "dead-letters ls",
    "disk",
    "durables ls",
    "groups ls",
    "jetstream key",
    "jetstream progress",
    "jetstream status",
    "jetstream verify",
    "manual",
    "messages get",
    "messages ls",
    "pending",
    "scrub",
    "status",
    "store-id",
    "subs ls",
    "tables",
    "top",
    "verify",
}
"""A new command counts as one that changes something until it is listed here."""

OPENING_FILES = {"jetstream key", *(name for name, target in COMMANDS.items() if target.startswith("files."))}
"""The commands that read journals, stores or keys themselves. All others only ask a server."""


def commands(command: click.Command, path: str = "") -> Iterator[tuple[str, set[str]]]:
    """Yield the name and the options of each command."""
    children = getattr(command, "commands", {})
    if not children:
        yield path, {option for parameter in command.params for option in parameter.opts}
    for name, child in children.items():
        yield from commands(child, f"{path} {name}".strip())


@pytest.mark.spec("O660")
def test_changing_commands_accept_yes_and_dry_run():
    options = dict(commands(typer.main.get_command(app)))
    assert {name for name, found in options.items() if not found >= {"--yes", "-y", "--dry-run"}} == READING


def test_summaries_are_those_of_the_commands():
    loaded = typer.main.get_command(app).commands
    assert {name: command.get_short_help_str(200) for name, command in loaded.items()} == SUMMARIES


@pytest.mark.parametrize(("words", "unused"), [([], "pydantic"), (["channels", "ls"], "server.nats.link")])
def test_only_the_named_command_is_imported(words, unused):
    code = "import sys; from server.admin.main import app; app(standalone_mode=False); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code, *words, "--help"], capture_output=True, text=True, check=True)
    assert unused not in done.stdout.split()


def imported_with(modules: Iterable[str]) -> set[str]:
    """Return everything that a new interpreter has loaded after importing `modules`."""
    code = f"import sys, {', '.join(modules)}; print(*sys.modules)"
    return set(subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split())


def test_commands_that_ask_a_server_import_neither_raft_nor_cryptography():
    targets = [target for name, target in COMMANDS.items() if name not in OPENING_FILES]
    modules = [f"server.admin.{target.partition(':')[0]}" for target in targets]
    on_demand = ["server.config.reading.files", "server.nats.link"]  # for STAN_SERVER_CONFIG and local://
    assert imported_with([*modules, *on_demand]) & {"raft", "pysyncobj", "cryptography"} == set()


def test_cluster_commands_know_the_errors_of_raft_without_importing_it():
    assert (cluster.NOT_LEADER, cluster.LEADERSHIP_LOST) == (admission.NOT_LEADER, admission.LEADERSHIP_LOST)


@pytest.mark.spec("O872")
def test_all_three_ways_to_request_help_print_the_same_text_for_every_command():
    """The three ways are `-h`, `--help` and the `help` command."""
    for words in map(str.split, ("", *SUMMARIES, *COMMANDS)):
        assert canonical(words) == words
        assert in_process(*words, "-h") == in_process("help", *words) == (0, in_process(*words, "--help").out, "")


@pytest.mark.spec("O872")
def test_synonyms_replace_command_words_but_not_arguments():
    assert canonical(["channel", "rm", "list"]) == ["channels", "delete", "list"]
    assert canonical(["pending", "list"]) == ["pending", "list"]
    assert "NAME cannot be ''" in in_process("channel", "rm", "", "--server", "http://").err


@pytest.mark.spec("O872")
def test_monitoring_option_has_the_same_names_everywhere():
    names = {"--monitor", "--monitoring", "-m"}
    assert {len(found & names) for _, found in commands(typer.main.get_command(app))} == {0, 3}


@pytest.mark.slow
def test_garbage_is_collected_while_a_command_runs_but_not_during_its_imports() -> None:
    program = """
import gc, sys
import nats_streaming_commands
def report(event, arguments):
    if event == "import" and arguments[0] == "typer" or event == "open" and str(arguments[0]) == "missing.backup":
        print(event, gc.isenabled())
sys.addaudithook(report)
nats_streaming_commands.admin()
"""
    command = [sys.executable, "-c", program, "verify", "missing.backup"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["import False", "open True"], done.stderr
