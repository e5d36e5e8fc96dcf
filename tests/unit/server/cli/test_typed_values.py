"""Values that are obviously typing mistakes, on the command line and in files."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.model import Evaluation
from server.config.units import quote
from server.errors import OptionError

QUOTE = "U+201C LEFT DOUBLE QUOTATION MARK"


def evaluated(*words: str) -> Evaluation:
    return evaluate(parse(words, FLAGS).given, {})


def refusal(*words: str) -> str:
    """Return the error message for a command line."""
    with pytest.raises(OptionError) as caught:
        evaluated(*words)
    return str(caught.value)


@pytest.mark.spec("O19")
@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["-st", "“FILE”"], f'option --store has {QUOTE} in "“FILE”": retype the value'),
        (
            ["-ns", "“nats://u:p@h:1”"],
            "option --nats_server has U+201D RIGHT DOUBLE QUOTATION MARK in its address: retype the value",
        ),
        (
            ["-ns", "nats://u:p@h\u200b:1"],
            "option --nats_server has U+200B ZERO WIDTH SPACE in its address: retype the value",
        ),
    ],
)
def test_option_value_with_a_typographic_quote_or_invisible_character_is_refused(words: list[str], text: str) -> None:
    """The error names the option, the character and the value, unless the value may contain credentials."""
    assert refusal(*words) == text


@pytest.mark.spec("O19")
@pytest.mark.parametrize("path", ["./~/data", "/data/~old", "/srv/Anna\u2019s Disk \u2013 old", "a~"])
def test_unusual_but_valid_directory_names_cause_no_warning(path: str) -> None:
    found = evaluated("-st", "FILE", "--dir", path)
    assert (found.options.dir, found.warnings) == (path, ())


@pytest.mark.spec("O19")
def test_mistyped_value_in_a_file_is_refused_with_its_position_unless_overridden(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text('host: "“h”"')
    assert refusal("-c", str(path)) == f'{path}:1:7: option --net has {QUOTE} in "“h”": retype the value'
    assert evaluated("-c", str(path), "-a", "h").options.host == "h"


@pytest.mark.spec("O19")
def test_odd_characters_in_secrets_and_channel_names_only_cause_a_warning(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text(
        'authorization { user: u, password: "“qzjx”" }\nstreaming { store_limits { channels { "“a”": {}, b: {} } } }'
    )
    found = evaluated("-c", str(path), "--encryption_key", "qzjx\u200b", "--encrypt=false")
    assert found.options.password.get_secret_value() == "“qzjx”"
    assert found.options.limits.channels.keys() == {"“a”", "b"}
    said = "\n".join(found.warnings)
    assert "qzjx" not in said
    for text in (
        "--encryption_key has an invisible",
        "password has an invisible",
        f'Channel "“a”" has {QUOTE} in its name',
    ):
        assert text in said


@pytest.mark.spec("O19")
@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ('"/data"', "the quotes are part of the value"),
        ("$HOME/data", "the variable was not expanded"),
        ("~/data", "~ was not expanded"),
        ("“/x”", f"it contains {QUOTE}"),
        ("data ", "it contains U+0020 SPACE"),
        ("$(DATA)", "the variable was not expanded"),
        ("null", "it looks like a template's output for an unset value"),
    ],
)
def test_unexpanded_or_quoted_option_value_is_accepted_with_a_warning(value: str, reason: str) -> None:
    """Templates and environment files produce such values, and existing servers run with them."""
    found = evaluated("-st", "FILE", "-dir", value)
    assert found.options.dir == value
    assert found.warnings == (f"Option --dir is set to the literal value {quote(value)}: {reason}",)


@pytest.mark.spec("O19")
def test_json_null_is_read_as_text_with_a_warning(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text('{"streaming": {"id": null}}')
    found = evaluated("-c", str(path))
    assert found.options.cluster_id == "null"
    assert len(found.warnings) == 1


@pytest.mark.spec("O19")
def test_trailing_newline_in_the_sql_source_causes_no_warning() -> None:
    """Secret files usually end with a newline."""
    words = ("-st", "SQL", "--sql_driver", "postgres", "--sql_source")
    assert evaluated(*words, "dbname=nss password='x y'\n").warnings == ()
    (warning,) = evaluated(*words, "dbname=nss\u200b\n").warnings
    assert warning.startswith("Option --sql_source has an invisible character")


@pytest.mark.spec("O19")
@pytest.mark.parametrize("value", ["${HIDDEN}", "$HIDDEN", "$(HIDDEN)", "hidden-${HIDDEN}"])
@pytest.mark.parametrize(
    ("text", "name"),
    [
        ('streaming { encryption_key: "%s" }', "encryption_key"),
        ('streaming { username: a, password: "%s" }', "password"),
        ('streaming { username: a, Pass: "%s" }', "Pass"),
        ('streaming { token: "%s" }', "token"),
        ('streaming { ns: "nats://a:%s@localhost" }', "ns"),
        ('streaming { store: SQL, sql { driver: postgres, source: "password=%s dbname=a" } }', "source"),
        ('authorization { user: a, password: "%s" }', "authorization.password"),
        ('authorization { TOKEN: "%s" }', "authorization.TOKEN"),
        ('accounts { A { users: [{user: a, pass: "%s"}] } }', "accounts.A.users.pass"),
        ('cluster { port: 6222, routes: ["nats://a:%s@localhost:6223"] }', "cluster.routes"),
        ('jetstream { store_dir: streams, key: "%s" }', "jetstream.key"),
    ],
)
def test_unexpanded_variable_in_a_secret_causes_a_warning_without_the_value(
    tmp_path: Path, text: str, name: str, value: str
) -> None:
    (tmp_path / "c").write_text(text % value)
    warnings = evaluated("-c", str(tmp_path / "c")).warnings
    assert [warning.split()[1] for warning in warnings if "not expanded" in warning] == [name]
    assert "hidden" not in str(warnings).lower()


@pytest.mark.spec("O19")
@pytest.mark.parametrize("option", ["--encryption_key", "--pass", "--auth", "--routes"])
def test_unexpanded_variable_in_a_secret_on_the_command_line_causes_a_warning(option: str) -> None:
    value = "nats://a:$(HIDDEN)@localhost:6223" if option == "--routes" else "$(HIDDEN)"
    warnings = evaluated("--cluster", "nats://localhost:6222", option, value).warnings
    assert [warning.split()[1] for warning in warnings if "not expanded" in warning] == [option]
    assert "HIDDEN" not in str(warnings)


@pytest.mark.spec("O19")
@pytest.mark.parametrize("password", ["pa$$word", "cost$DEAR", "$2a$11$ABCDEFGHIJKLMNOPQRSTUV", "$x!7", "a$"])
def test_dollar_sign_in_a_password_or_a_subject_causes_no_warning(tmp_path: Path, password: str) -> None:
    user = f'{{user: a, password: "{password}", permissions: {{publish: ["$SYS", ">"]}}}}'
    (tmp_path / "c").write_text(f"authorization {{ users: [{user}] }}")
    assert evaluated("-c", str(tmp_path / "c"), "--user", "a", "--pass", password).warnings == ()
