"""Every argument of every command that destroys data is checked. The commands are taken from the command tree."""

import pytest
import typer
from typer.core import TyperArgument, TyperGroup, TyperOption

from server.admin.main import app
from server.admin.terminal.arguments import KEEPING_DATA

ROOT = typer.main.get_command(app)
MAY_BE_EMPTY = {
    "user",
    "password",
    "token",
    "credentials",
    "nkey_seed_file",
    "ca",
    "cert",
    "key",
    "cluster_group",
    "actor",
}


def leaves(command, path=()):
    if not isinstance(command, TyperGroup):
        return {" ".join(path): command}
    return {name: leaf for word, one in command.commands.items() for name, leaf in leaves(one, (*path, word)).items()}


COMMANDS = {
    name: command
    for name, command in leaves(ROOT).items()
    if any({"--yes", "--dry-run"} & set(one.opts) for one in command.params)
}
DESTROYING = sorted(COMMANDS.keys() - KEEPING_DATA)


@pytest.fixture(autouse=True)
def calls(monkeypatch):
    """Record the parsed arguments instead of running a command, so that a missed check cannot connect anywhere."""
    found = []
    for command in COMMANDS.values():
        monkeypatch.setattr(command, "invoke", lambda context: found.append(context.params))
        for one in command.params:
            if one.envvar:
                monkeypatch.delenv(one.envvar, raising=False)
    return found


@pytest.fixture
def run(capsys):
    """Return a function that runs a command line and returns its exit status and stderr."""

    def run(name, *words):
        with pytest.raises(SystemExit) as exited:
            ROOT.main([*name.split(), *words], "stan-admin")
        return exited.value.code, capsys.readouterr().err

    return run


def options(name):
    return [one for one in COMMANDS[name].params if isinstance(one, TyperOption) and not one.is_flag]


def test_the_tree_is_enumerated():
    assert {"channels delete", "channels purge", "durables reset", "durables rm"} <= set(DESTROYING)
    assert set(COMMANDS) > KEEPING_DATA


@pytest.mark.spec("O670")
@pytest.mark.parametrize("name", DESTROYING)
def test_empty_values_are_refused(name, run, calls):
    """An unset shell variable in quotes must not select a default."""
    arguments = [one for one in COMMANDS[name].params if isinstance(one, TyperArgument)]
    lines = [(*["a"] * position, "") for position in range(len(arguments))]
    lines += [("--", *line) for line in lines]
    for option in options(name):
        if option.name not in MAY_BE_EMPTY:
            lines += [line for word in option.opts for line in ((word, ""), (f"{word}=",))]
    for line in lines:
        status, error = run(name, *line)
        assert status != 0
        assert " cannot be '', allowed: " in error, line
    assert calls == []


@pytest.mark.spec("O670")
@pytest.mark.parametrize("name", DESTROYING)
def test_repeated_options_and_missing_values_are_refused(name, run, calls):
    """An unset shell variable without quotes must not make an option consume the next one."""
    for option in options(name):
        word = option.opts[0]
        if not option.multiple and option.name not in MAY_BE_EMPTY:
            status, error = run(name, word, "1", f"{option.opts[-1]}=2")
            assert (status, " is given twice, with " in error) == (1, True), word
        for following in ("--dry-run", "--yes", "-y", "--json", f"{word}=1"):
            status, error = run(name, word, following)
            assert (status, error.startswith(f"stan-admin: {word} has no value: ")) == (1, True), word
    assert calls == []


@pytest.mark.spec("O670")
def test_numbers_with_a_thousands_separator_are_refused(run, calls):
    """`--keep 1.000` may mean a thousand messages, but would be read as 1."""
    for word in ("--keep", "--to-seq"):
        for value in ("1.000", " 12.000"):
            status, error = run("channels purge", "a", word, value)
            assert status == 2
            assert error.startswith(f"stan-admin: {word} cannot be {value!r}, allowed: ")
    assert calls == []


@pytest.mark.spec("O670")
@pytest.mark.parametrize("variable", ["STAN_SERVER", "STAN_CLUSTER"])
def test_empty_environment_variable_is_refused_unless_an_option_overrides_it(variable, run, calls, monkeypatch):
    """Falling back to the default could direct a destructive command at the wrong cluster."""
    monkeypatch.setenv(variable, "")
    for name in (name for name in DESTROYING if not name.startswith("migrate")):  # those connect to no server
        status, error = run(name)
        assert status == 1
        assert error.startswith(f"stan-admin: {variable} cannot be '', allowed: ")
        assert run(name, "--help") == (0, "")
    assert calls == []
    assert run("channels purge", "a", "--server", "nats://a", "--cluster", "c") == (0, "")
    assert run("messages copy", "a", "b") == (0, "")


@pytest.mark.spec("O670")
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (("--user", "ann", "--pass", ""), {"user": "ann", "password": ""}),
        (("--user", "", "--auth", "", "--credentials", "", "--tls_client_cacert", ""), {"user": "", "ca": ""}),
        (("--pass", "a", "--pass", "b", "--cluster_group", ""), {"password": "b", "cluster_group": ""}),
        *((("--keep", text), {"keep": 1000}) for text in ("1_000", "+1000", " 1000\n")),
        (("--pass=--yes",), {"password": "--yes", "yes": False}),
        (("--pass", "-secret"), {"password": "-secret"}),
        (("--keep", "0", "--keep=0", "-y", "--yes"), {"keep": 0, "yes": True}),
        (("--", "--keep", "--yes"), {"keep": None, "yes": False}),
    ],
)
def test_unambiguous_command_lines_are_accepted(line, expected, run, calls, monkeypatch):
    """stan-admin refuses most empty or repeated options, because they suggest a mistake in a script.

    Harmless cases, such as an empty password or the same value given twice, must still work.
    """
    for variable in ("STAN_GROUP", "STAN_USER", "STAN_PASSWORD", "STAN_TOKEN", "STAN_CREDENTIALS"):
        monkeypatch.setenv(variable, "")
    assert run("channels purge", "a", *line) == (0, "")
    assert {name: calls[0][name] for name in expected} == expected


@pytest.mark.spec("O670")
@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("durables rm", ("a", " ", "--client", "me", "--group", "")),
        ("durables reset", ("a", "d", "--client", "", "--group", "g", "--to", "new")),
        ("messages copy", ("a", "b", "--from", "1", "--from", "2")),
        ("cluster transfer", ("",)),
        ("restore", ("file", "--dir", "new", "--node-id", "", "--log-path", "")),
        ("encrypt", ("--dir", "data", "--cipher", "", "--sql_source", "")),
        ("backup", ("file", "--dir", "data", "--wait", "1e2")),
    ],
)
def test_command_lines_of_earlier_releases_are_accepted(name, line, run, calls):
    """stan-admin now refuses most empty or repeated options.

    Existing scripts may contain these command lines, which stay valid because they are unambiguous or destroy no data.
    """
    assert (run(name, *line), len(calls)) == ((0, ""), 1)


def test_errors_name_values_but_not_secrets(run):
    assert run("channels purge", "a", "--keep", "1", "--keep", "2")[1] == (
        "stan-admin: --keep is given twice, with '1' and '2', allowed: one value\n"
    )
    assert "hunter" not in run("channels purge", "a", "--user", "--pass=hunter1")[1]
    assert "hunter" not in run("channels purge", "a", "--server", "nats://a:hunter@b", "--server", "nats://c")[1]
    assert "allowed: first, last, new, a sequence, " in run("durables reset", "a", "d", "--to", "")[1]


def test_argument_check_cannot_be_bypassed_with_a_double_dash(run):
    assert run("-- channels -- purge", "a", "b", "") == (1, "stan-admin: NAME cannot be '', allowed: a name\n")
