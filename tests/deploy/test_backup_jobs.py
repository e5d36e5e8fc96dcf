"""Runs the scripts of the backup and verify Jobs with the real `stan-admin`, but without Kubernetes."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from server.storage.backup.restore import restore
from tests.deploy.chart import render
from tests.support.admin_process import in_process
from tests.support.server_process import REPOSITORY
from tests.unit.server.storage.backup.backups import make_backup

EARLIER = "the last backup of an earlier store"


def pod_of(job):
    return job["spec"].get("jobTemplate", job)["spec"]["template"]["spec"]


def chart_job(name, **backup):
    objects = render({"backup": {"claimName": "stan-backups", **backup}})
    (job,) = (one for one in objects if one["kind"].endswith("Job") and one["metadata"]["name"] == name)
    return job


def command_of(job):
    return pod_of(job)["containers"][0]["command"]


@pytest.fixture
def backups(tmp_path, monkeypatch):
    """Create the stores `lost` and `current` with a backup of each, and return the empty directory of the Jobs."""
    source = make_backup(tmp_path)
    for name in ("lost", "current"):
        restore(source, tmp_path / name)
        assert in_process("backup", "--dir", str(tmp_path / name), str(tmp_path / f"{name}.backup")).status == 0

    admin = tmp_path / "stan-admin"
    admin.write_text(f'#!/bin/sh\nPYTHONPATH={REPOSITORY} exec {sys.executable} -m server.admin "$@"\n')
    admin.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups"


def add_daily(backups, *names):
    """Copy these backups to the names of consecutive days, and return the copies."""
    files = [backups / f"stan.202001{day:02}T030000Z.backup" for day in range(1, len(names) + 1)]
    for name, file in zip(names, files, strict=True):
        shutil.copy(backups.parent / f"{name}.backup", file)
    return files


def run(job, backups, argument):
    command = [sys.executable, *command_of(job)[1:], argument]
    return subprocess.run(command, cwd=backups, capture_output=True, text=True, check=False)


def back_up(backups, keep, store="current"):
    return run(chart_job("stan-backup", schedule="@daily", keep=keep), backups, f"--dir={backups.parent / store}")


@pytest.mark.parametrize(
    ("name", "file", "values"),
    [
        ("stan-backup", "components/backup/cron-job.yaml", {"schedule": "@daily"}),
        ("stan-verify", "verify.yaml", {"verify": "a"}),
        ("stan-restore", "restore.yaml", {"restore": "a"}),
    ],
)
def test_manifests_have_the_scripts_of_the_chart(name, file, values):
    *_, manifest = yaml.safe_load_all((REPOSITORY / "deploy/k8s" / file).read_text())
    assert command_of(manifest) == command_of(chart_job(name, **values))


def test_last_backup_of_an_earlier_store_is_kept_and_named(backups):
    files = add_daily(backups, "lost", "lost", "current", "current", "current")
    done = back_up(backups, keep=2)
    assert done.returncode == 0, done.stderr
    assert sorted(backups.iterdir())[:-1] == [files[1], files[4]]
    assert [line.split()[0] for line in done.stdout.splitlines() if EARLIER in line] == [files[1].name]


def test_newest_backup_in_format_1_is_kept(backups, tmp_path):
    (tmp_path / "old").mkdir()
    make_backup(tmp_path / "old", version=1).rename(tmp_path / "old.backup")
    files = add_daily(backups, "old", "old", "current")
    assert back_up(backups, keep=1).returncode == 0
    assert sorted(backups.iterdir())[:-1] == [files[1]]


def test_files_that_are_not_backups_are_pruned_and_do_not_displace_a_backup(backups):
    good, truncated, empty, zeroed, other = add_daily(backups, *["lost"] * 5)
    content = good.read_bytes()
    truncated.write_bytes(content[:-1])
    empty.write_bytes(b"")
    zeroed.write_bytes(content[:20] + bytes(len(content) - 28) + content[-8:])
    other.write_text("notes")
    assert back_up(backups, keep=1).returncode == 0
    assert sorted(backups.iterdir())[:-1] == [good]


def test_file_that_cannot_be_opened_is_kept_and_named(backups):
    unreadable = backups / "stan.20200101T030000Z.backup"
    unreadable.mkdir()  # permissions would not stop root
    done = back_up(backups, keep=1)
    assert done.returncode == 0, done.stderr
    assert unreadable.exists()
    assert "cannot be read: Is a directory" in done.stdout


def test_file_that_cannot_be_deleted_fails_the_job_only_after_the_backup(backups):
    files = add_daily(backups, "current", "current")
    job = chart_job("stan-backup", schedule="@daily", keep=1)
    command_of(job)[-1] = "import os; os.remove = os.rmdir\n" + command_of(job)[-1]  # permissions would not stop root
    done = run(job, backups, f"--dir={backups.parent / 'current'}")
    assert done.returncode != 0
    assert files[0].name in done.stderr
    assert len(list(backups.iterdir())) == 3


def test_lower_number_takes_effect_before_the_backup_and_failures_delete_no_more(backups):
    files = add_daily(backups, *["current"] * 4)
    for _ in range(2):
        assert back_up(backups, keep=2, store="missing").returncode != 0
        assert sorted(backups.iterdir()) == files[2:]


def test_verify_job_lists_the_backups_and_confirms_only_an_intact_named_file(backups):
    damaged, intact = add_daily(backups, "lost", "current")
    content = bytearray(damaged.read_bytes())
    content[len(content) // 2] ^= 1
    damaged.write_bytes(content)
    job = chart_job("stan-verify", verify="a")

    for argument in ("list", "stan.*Z.backup", damaged.name):
        done = run(job, backups, argument)
        assert done.returncode != 0
        assert f"{intact.name} {intact.stat().st_size} bytes" in done.stdout
        assert "Verified" not in done.stdout
    assert run(job, backups, intact.name).stdout.endswith(f"Verified {intact.name}\n")


def test_verify_job_needs_no_data_volume() -> None:
    for job in (
        chart_job("stan-verify", verify="a"),
        yaml.safe_load(Path(REPOSITORY, "deploy/k8s/verify.yaml").read_text()),
    ):
        pod = pod_of(job)
        mounts = pod["containers"][0]["volumeMounts"]
        assert [one["name"] for one in (*pod["volumes"], *mounts)] == ["backups", "backups"]
