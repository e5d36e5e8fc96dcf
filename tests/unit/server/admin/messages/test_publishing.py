"""The arguments and the dry run of `messages publish`."""

import pytest

from server.admin.messages import publishing
from tests.support.commands.admin_process import in_process

UNCHECKED = (
    "stan-admin: the dry run cannot check whether the server accepts the messages, because it does not connect\n"
)
LISTING = "".join(f'{{"sequence": {sequence}, "encoding": "text", "data": ""}}\n' for sequence in (5, 8, 11))


@pytest.fixture
def dry_run(tmp_path):
    def run(text, *options):
        (path := tmp_path / "input").write_text(text)
        done = in_process("messages", "publish", "foo", str(path), "--dry-run", *options)
        assert done.err.endswith(UNCHECKED) == (done.status == 0)
        return done._replace(err=done.err.removesuffix(UNCHECKED))

    return run


def test_dry_run_counts_the_input_and_bad_arguments_are_explained(tmp_path):
    path = tmp_path / "messages.json"
    command = ("messages", "publish", "foo", str(path), "--dry-run")
    assert "No such file" in in_process(*command).err
    path.write_text('{"encoding": "text", "data": ""}')
    assert in_process(*command, "--json").document == {"published": 1, "dry_run": True}
    assert "pass the target's NATS URL" in in_process(*command, STAN_SERVER="local://").err
    assert "--resume-after cannot be '1:'" in in_process(*command, "--resume-after", "1:").err


def test_gap_is_reported_once(dry_run):
    assert dry_run(LISTING).err == "stan-admin: the input has gaps: line 2 (sequence 8) follows sequence 5\n"


@pytest.mark.spec("O1426")
def test_skipped_lines_must_fit_the_input(dry_run):
    assert dry_run(LISTING, "--skip", "1,3:11", "--json").document["published"] == 1
    assert dry_run(LISTING, "--skip", "1:5", "--resume-after", "2", "--json").document["published"] == 1
    assert "line 3 does not have sequence 12" in dry_run(LISTING, "--skip", "2-3:12").err
    assert "no message at line 4" in dry_run(LISTING, "--skip", "2-4").err
    for value in ("3,1", "3-2", "0", "1-"):
        assert f"--skip cannot be '{value}'" in dry_run(LISTING, "--skip", value).err


@pytest.mark.spec("O1429")
@pytest.mark.parametrize("line", ["first order", "[INFO] started", '{"id": 1}', '{"data": "x"}', "42"])
def test_refusal_of_payloads_names_the_option_that_publishes_them(dry_run, line):
    text = f"{line}\n\n{line}\n"
    assert "pass --lines" in dry_run(text).err
    assert dry_run(text, "--lines", "--json").document == {"published": 2, "empty_lines": 1, "dry_run": True}
    assert "--lines" not in dry_run(LISTING + text).err
    assert "--lines" not in dry_run(LISTING + text, "--resume-after", "3").err


@pytest.mark.spec("O1429")
def test_window_is_suggested_for_a_large_file(dry_run, monkeypatch):
    monkeypatch.setattr(publishing, "LARGE_FILE_BYTES", 4)
    monkeypatch.setattr(publishing, "MANY_LINES", 2)
    assert not dry_run("one long line\n", "--lines").err
    assert dry_run("a\nb\nc\n", "--lines", "--json").document["published"] == 3
    assert "--in-flight 1000" in dry_run("a\nb\n", "--lines").err
    assert not dry_run("a\n", "--lines").err
    assert not dry_run("a\nb\n", "--lines", "--in-flight", "1").err


@pytest.mark.spec("O1445")
def test_dry_run_warns_once_of_messages_that_the_default_limit_refuses(dry_run):
    (warning,) = dry_run("a\n" + ("x" * (2**20 - 6) + "\n") * 2, "--lines").err.splitlines()
    assert "line 2 has 1048570 bytes" in warning


def test_usage_line_has_the_notation_of_the_manual():
    assert in_process("messages", "publish", "-h").out.splitlines()[0].endswith("[OPTIONS] CHANNEL [FILE]")
    assert in_process("channels", "move", "-h").out.splitlines()[0].endswith("[OPTIONS] NAME...")
