"""How the archive script is called, with real scripts."""

import os
import threading
from pathlib import Path

import pytest

import server.storage.archive.scripts as module
from server.storage.archive.scripts import ArchiveScripts
from store.archive.files import ArchivedSlice
from tests.support.like_macos import like_macos
from tests.support.servers.processes import wait_until

DEADLINE_S = 20.0


@pytest.fixture
def calls(tmp_path, caplog, monkeypatch):
    """A function that runs a shell script for some channels, waits for it, and returns the log lines."""
    caplog.set_level("INFO")

    def call(text, *channels, mode=0o700, **options):
        script = tmp_path / "script"
        script.write_text(text)
        script.chmod(mode)
        return run(script, channels, **options)

    def run(script, channels, max_s=DEADLINE_S, stops_when=lambda _scripts: True):
        monkeypatch.setattr(module, "STOP_MAX_S", max_s)
        units = []
        for channel in channels or ("c",):
            mark = tmp_path / f"mark-{channel}"
            mark.touch()
            units.append(ArchivedSlice(channel, tmp_path / "1.dat", tmp_path / "1.idx", mark))
        caplog.clear()
        scripts = ArchiveScripts(str(script), {"PATH": os.environ["PATH"], "ONE": "1"}, units[:1])
        for unit in units[1:]:
            scripts.call(unit)
        scripts.start()
        wait_until(lambda: stops_when(scripts), "the moment to stop")
        scripts.stop()
        return [record.getMessage() for record in caplog.records if "again for" not in record.getMessage()]

    call.run = run
    call.is_due = lambda channel="c": (tmp_path / f"mark-{channel}").exists()
    return call


@pytest.mark.spec("O552")
def test_script_gets_channel_files_and_environment_without_a_shell(calls, tmp_path):
    lines = calls('#!/bin/sh\necho "$# $1 $2 $3 $ONE"\n', "a;$(x) b")
    files = f"{tmp_path}/1.dat", f"{tmp_path}/1.idx"
    assert lines == [
        f"Output of archive script for a;$(x) b ({files[0]} and {files[1]}): 3 a;$(x) b {files[0]} {files[1]} 1"
    ]
    assert not calls.is_due("a;$(x) b")


@pytest.mark.spec("O552")
def test_failing_script_is_logged_and_not_retried(calls, tmp_path):
    begin = f'Error invoking archive script "{tmp_path}/script": '
    assert calls("#!/bin/sh\necho out; echo err >&2; exit 3\n") == [f"{begin}exit status 3 (output=out\nerr)"]
    assert calls("#!/bin/sh\nkill -9 $$\n") == [f"{begin}signal: killed (output=)"]
    assert not calls.is_due()


def test_end_of_a_script_is_reported_on_macos(calls, monkeypatch):
    monkeypatch.setattr("signal.strsignal", "Killed: {}".format)
    with like_macos():
        (line,) = calls("#!/bin/sh\necho out; kill -9 $$\n")
    assert line.endswith("signal: killed (output=out)")


@pytest.mark.spec("O552")
def test_script_that_cannot_be_executed_is_retried_at_the_next_start(calls, tmp_path):
    warning = f'archive script "{tmp_path}/{{}}" is not an executable program'
    error = f'Error invoking archive script "{tmp_path}/{{0}}": fork/exec {tmp_path}/{{0}}: {{1}} (output=)'
    assert calls.run(tmp_path / "none", ()) == [
        warning.format("none"),
        error.format("none", "no such file or directory"),
    ]
    assert calls("#!/bin/sh\n", mode=0o600) == [
        warning.format("script"),
        error.format("script", "permission denied"),
    ]
    assert calls("no interpreter") == [error.format("script", "exec format error")]
    assert calls.is_due()


def test_logged_output_is_truncated(calls):
    (line,) = calls("#!/bin/sh\nprintf 'begin\\377'\nhead -c 5000000 /dev/zero\n")
    assert "): begin\N{REPLACEMENT CHARACTER}\0" in line
    assert line.endswith(f"… ({5000006 - module.OUTPUT_MAX_BYTES} more bytes)")


@pytest.mark.linux
def test_background_process_of_a_script_is_not_waited_for(calls):
    (line,) = calls("#!/bin/sh\nsleep 30 &\necho $!\n")
    left = int(line.split()[-1])
    assert Path(f"/proc/{left}/stat").read_text().split()[2] != "Z"
    os.kill(left, 9)
    assert not calls.is_due()


@pytest.mark.spec("O553")
def test_at_most_four_scripts_run_at_once(calls, tmp_path):
    text = f"""#!/bin/sh
cd {tmp_path}
mkdir running.$1
ls -d running.* | wc -l
touch counted.$1
while [ $(ls counted.* | wc -l) -lt 4 ]; do sleep 0.01; done
rmdir running.$1
"""
    lines = calls(text, *"12345")
    counts = [int(line.split()[-1]) for line in lines]
    assert len(counts) == 5
    assert max(counts) == 4


def test_hanging_scripts_are_terminated_at_shutdown_and_stay_due(calls, tmp_path):

    def are_running(scripts):
        return len(scripts._processes) == len(list(tmp_path.glob("deaf.*"))) == module.SCRIPTS_MAX

    text = f"#!/bin/sh\ntrap '' TERM\ntouch {tmp_path}/deaf.$1\nexec sleep 600\n"
    lines = calls(text, *"12345", max_s=0.1, stops_when=are_running)
    assert lines == ["terminating archive scripts that take too long, they will run again at the next start"]
    assert all(map(calls.is_due, "12345"))
    for thread in threading.enumerate():
        if thread.name == "archive-script":
            thread.join(DEADLINE_S)
            assert not thread.is_alive()


def test_long_running_script_gets_a_warning(calls, monkeypatch, caplog, tmp_path):
    monkeypatch.setattr(module, "SLOW_WARNING_S", 0.01)
    with caplog.filtering(lambda record: record.levelname != "WARNING" or not (tmp_path / "logged").touch()):
        warning, output = calls(f"#!/bin/sh\nuntil [ -e {tmp_path}/logged ]; do sleep 0.01; done\necho done\n")
    assert warning.startswith("archive script has been running for ")
    assert output.endswith(": done")
