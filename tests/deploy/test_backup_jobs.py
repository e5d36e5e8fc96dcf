"""Runs the commands of the backup, verify and restore Jobs with the real `stan-admin`, but without Kubernetes."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from server.storage.backup.restore import restore
from server.version import VERSION
from tests.deploy.chart import notes, render
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import REPOSITORY
from tests.unit.server.storage.backup.backups import make_backup

EARLIER = "the last backup of an earlier store"


def pod_of(job):
    return job["spec"].get("jobTemplate", job)["spec"]["template"]["spec"]


def chart_job(name, values=None, **backup):
    objects = render({"backup": {"claimName": "stan-backups", **backup}, **(values or {})})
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


def run(job, backups, *arguments):
    command = [*command_of(job), *arguments]
    return subprocess.run(command, cwd=backups, capture_output=True, text=True, check=False)


def back_up(backups, keep, store="current"):
    return run(
        chart_job("stan-backup", schedule="@daily", keep=keep), backups, f"--dir={backups.parent / store}", "--stopped"
    )


@pytest.mark.parametrize(
    ("name", "file", "values"),
    [
        ("stan-backup", "components/backup/cron-job.yaml", {"schedule": "@daily"}),
        ("stan-verify", "verify.yaml", {"verify": "a"}),
        ("stan-restore", "restore.yaml", {"restore": "a"}),
    ],
)
def test_manifests_have_the_commands_of_the_chart(name, file, values):
    *_, manifest = yaml.safe_load_all((REPOSITORY / "deploy/k8s" / file).read_text())
    assert command_of(manifest) == command_of(chart_job(name, **values))


def test_backup_job_has_a_deadline_that_ends_before_the_next_night():
    manifest = yaml.safe_load((REPOSITORY / "deploy/k8s/components/backup/cron-job.yaml").read_text())
    for cron_job in (manifest, chart_job("stan-backup", schedule="@daily")):
        assert cron_job["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"] == 20 * 3600

    longer = {"spec": {"jobTemplate": {"spec": {"activeDeadlineSeconds": 2_000_000}}}}
    cron_job = chart_job("stan-backup", schedule="@monthly", cronJob={"merge": longer})
    assert repr(cron_job["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"]) == "2000000"


def test_backup_job_is_not_retried_after_it_has_written_a_backup_that_may_be_incomplete(backups):
    manifest = yaml.safe_load((REPOSITORY / "deploy/k8s/components/backup/cron-job.yaml").read_text())
    chart = chart_job("stan-backup", schedule="@daily")
    done = run(chart, backups, f"--dir={backups.parent / 'current'}")
    assert len(list(backups.iterdir())) == 1

    for cron_job in (manifest, chart):
        pod = pod_of(cron_job)
        codes = {"containerName": pod["containers"][0]["name"], "operator": "In", "values": [done.returncode]}
        policy = cron_job["spec"]["jobTemplate"]["spec"]["podFailurePolicy"]
        assert policy == {"rules": [{"action": "FailJob", "onExitCodes": codes}]}
        assert pod["restartPolicy"] == "Never"  # Kubernetes refuses the policy otherwise


def test_last_backup_of_an_earlier_store_is_kept_and_named(backups):
    files = add_daily(backups, "lost", "lost", "current", "current", "current")
    done = back_up(backups, keep=2)
    assert done.returncode == 0, done.stderr
    assert sorted(backups.iterdir())[:-1] == [*files[:2], files[4]]
    assert [line.split()[0] for line in done.stdout.splitlines() if EARLIER in line] == [files[1].name]


@pytest.mark.parametrize(("value", "status"), [(None, 1), (True, 0)])
def test_backup_job_omits_streams_only_on_request(backups, value, status):
    stream = backups.parent / "current/jetstream/jetstream/$G/streams/PAYMENTS"
    stream.mkdir(parents=True)
    (stream / "meta.inf").touch()
    job = chart_job("stan-backup", schedule="@daily", withoutStreams=value)
    done = run(job, backups, f"--dir={backups.parent / 'current'}", "--stopped")
    assert (done.returncode, "PAYMENTS" in done.stderr) == (status, not value)


def test_verify_job_lists_the_backups_and_confirms_only_an_intact_named_file(backups):
    damaged, intact = add_daily(backups, "lost", "current")
    content = bytearray(damaged.read_bytes())
    content[len(content) // 2] ^= 1
    damaged.write_bytes(content)
    job = chart_job("stan-verify", verify="a")

    for argument in ("list", "stan.*Z.backup", damaged.name):
        done = run(job, backups, argument)
        assert done.returncode != 0
        assert re.search(rf"{intact.name} .* {intact.stat().st_size:,} ", done.stdout)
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


@pytest.mark.parametrize(("keep", "kept"), [(None, 7), (3, 3)])
def test_merged_arguments_change_neither_the_names_nor_the_number_of_backups(backups, keep, kept):
    add_daily(backups, *["current"] * 8)
    pod = {"containers": [{"name": "stan-admin", "args": [f"--dir={backups.parent / 'current'}", "--stopped"]}]}
    merge = {"spec": {"jobTemplate": {"spec": {"template": {"spec": pod}}}}}
    job = chart_job("stan-backup", schedule="@daily", keep=keep, cronJob={"merge": merge})
    assert run(job, backups, *pod_of(job)["containers"][0]["args"]).returncode == 0
    assert len(list(backups.glob("stan.*Z.backup"))) == kept


def test_arguments_that_are_merged_into_the_restore_job_do_not_break_the_verify_job(backups, tmp_path):
    (file,) = add_daily(backups, "lost")
    pod = {"containers": [{"name": "stan-admin", "args": [file.name, f"--dir={tmp_path / 'new'}"]}]}
    merge = {"spec": {"template": {"spec": pod}}}
    for name in ("stan-verify", "stan-restore"):
        job = chart_job(name, verify="a", restore="a", restoreJob={"merge": merge})
        done = run(job, backups, *pod_of(job)["containers"][0]["args"])
        assert done.returncode == 0, done.stderr
    assert (tmp_path / "new").is_dir()


def test_restore_job_restores_the_last_match_of_a_pattern(backups, tmp_path):
    damaged, _ = add_daily(backups, "lost", "current")
    damaged.write_bytes(b"")
    job = chart_job("stan-restore", restore="stan.*Z.backup")
    done = run(job, backups, pod_of(job)["containers"][0]["args"][0], f"--dir={tmp_path / 'new'}")
    assert done.returncode == 0, done.stderr


DIGEST = "sha256:" + "0" * 64


@pytest.mark.parametrize(
    ("values", "image"),
    [
        ({"image": {"repository": "host:5000/stan", "tag": "0.9.0"}}, f"host:5000/stan:{VERSION}"),
        ({"image": {"tag": "0.12.0-minimal"}}, f"nats-streaming-server:{VERSION}-minimal"),
        ({"stan": {"image": "stan:0.12.0-drop-in"}}, f"stan:{VERSION}-drop-in"),
        ({"container": {"merge": {"image": "stan:0.12.0"}}}, f"stan:{VERSION}"),
        ({}, f"nats-streaming-server:{VERSION}"),
        ({"image": {"tag": "99.0.0"}}, "nats-streaming-server:99.0.0"),
        ({"image": {"tag": "0.12.0-ours"}}, "nats-streaming-server:0.12.0-ours"),
        ({"image": {"tag": f"0.1.{10**20}"}}, f"nats-streaming-server:0.1.{10**20}"),
        ({"image": {"tag": "nightly"}}, "nats-streaming-server:nightly"),
        ({"image": {"tag": "0.12.0", "digest": DIGEST}}, f"nats-streaming-server:{VERSION}"),
        ({"image": {"tag": "v0.12.0"}}, f"nats-streaming-server:v{VERSION}"),
        ({"image": {"digest": DIGEST}}, f"nats-streaming-server:{VERSION}@{DIGEST}"),
    ],
)
def test_jobs_use_the_version_of_the_chart_only_instead_of_an_earlier_release(values, image):
    secrets = {"imagePullSecrets": [{"name": "registry"}]}
    for name in ("stan-backup", "stan-verify", "stan-restore"):
        pod = pod_of(chart_job(name, values | secrets, schedule="@daily", verify="a", restore="a"))
        assert pod["containers"][0]["image"] == image
        assert pod["imagePullSecrets"] == secrets["imagePullSecrets"]


@pytest.mark.parametrize(
    ("image", "warns"), [({}, False), ({"tag": "0.9.0"}, False), ({"tag": "ours"}, True), ({"digest": DIGEST}, True)]
)
def test_notes_warn_if_the_version_of_the_backup_image_is_unknown(image, warns):
    backup = {"claimName": "stan-backups", "schedule": "@daily"}
    assert ("Backups fail unless" in notes({"image": image, "backup": backup})) == warns
    assert "Backups fail" not in notes({"image": image})
