"""Runs the image under memory limits, without swap. The load generators verify every reply."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from threading import Event

import pytest

from tests.containers.podman import DROP_IN, IMAGE, READY, ROOT, TIMEOUT_S, Container, log_of, podman, run
from tests.containers.targets import on_all_targets
from tests.support.clients.load_programs import Generator, LoadProgram, build

CHECK_INTERVAL_S = 1.0
PORT = 4555
CLIENT = {"port": PORT, "cluster": "test-cluster", "timeout": int(TIMEOUT_S)}


@pytest.fixture(scope="module", autouse=True)
def generators() -> None:
    build()


def limited(mib: int, *options: str, flags: str = "", image: str = IMAGE) -> Container:
    limits = ("--memory", f"{mib}m", "--memory-swap", f"{mib}m", "--network", "host")
    words = f"-a 127.0.0.1 -p {PORT} -m {PORT + 1} -st file -dir store {flags}".split()
    return Container(*words, options=(*limits, *options), image=image)


@contextmanager
def health_checks(server: Container, image: str = IMAGE) -> Iterator[None]:
    """Run the image's health check, which counts towards the memory limit, before, during and after the block.

    Podman schedules no checks without systemd. The drop-in image defines none, so there the test runs the command.
    """
    finished = Event()

    def check() -> None:
        if image == DROP_IN:
            podman("exec", server.name, "python", "-E", "-P", "-m", "server.cli.alive_command")
        else:
            podman("healthcheck", "run", server.name)

    def repeat() -> None:
        while not finished.wait(CHECK_INTERVAL_S):
            check()

    check()
    with ThreadPoolExecutor() as pool:
        checking = pool.submit(repeat)
        try:
            yield
        finally:
            finished.set()
        checking.result()
    check()


def completed(mode: str, **options: object) -> int:
    """Run a publisher or a subscriber, and return the number of messages that were acknowledged or received."""
    generator = Generator(mode, channel="events", **CLIENT, **options)
    generator.go()
    return int(generator.result()["done"])


@pytest.mark.spec("O880", "O881")
@on_all_targets
@pytest.mark.parametrize(("mib", "is_checked"), [(100, False), (108, True)])
def test_smallest_container_handles_2000_messages_of_1_kb_per_second(image: str, mib: int, is_checked: bool) -> None:
    """The limits are the manual's minimum, without and with the room that it gives for the health check."""
    with limited(mib, image=image) as server:
        assert f"Memory limit: {mib} MiB" in server.wait_log(READY)
        traffic = LoadProgram("traffic", prefix=(), min=1000, max=1000, rate=2000, window=500, **CLIENT)
        with health_checks(server, image) if is_checked else nullcontext():
            assert '"messages":16000,' in traffic.exchange("16000 0")
        traffic.finish()
        assert log_of(server.name).count("Starting nats-server") == 1


@pytest.mark.spec("O881", "O883")
def test_container_limited_to_100_mib_stores_300_mb_and_replays_it_after_a_kill() -> None:
    """The server refuses publishes when too many are waiting in memory for the disk.

    The test limits its publishes in flight to stay below that threshold.
    """
    with limited(100) as server:
        server.wait_log(READY)
        with health_checks(server):
            assert completed("pub", count=300_000, size=1000, window=2000) == 300_000
        podman("kill", server.name)
        podman("wait", server.name)
        podman("start", server.name)
        server.wait_log(READY, times=2)
        with health_checks(server):
            assert completed("sub", count=300_000, start="first") == 300_000


@pytest.mark.spec("O881")
def test_encryption_and_many_channels_within_100_mib_and_the_room_for_a_health_check() -> None:
    variables = ("--env", "NATS_STREAMING_MEMORY_LIMIT=100MB", "--env", "NATS_STREAMING_ENCRYPTION_KEY=key")
    with limited(108, *variables, flags="-encrypt -mc 0") as server:
        server.wait_log(READY)
        with health_checks(server):
            assert completed("pub", count=40_000, size=1000, window=500, channels=2000) == 40_000


@pytest.mark.spec("O884")
def test_a_limit_that_cannot_work_is_reported() -> None:
    with limited(32, "--env", "NATS_STREAMING_MEMORY_LIMIT=much") as server:
        server.wait_log("the memory limit of 32 MiB is too low, and the server may be killed: it needs 100 MiB")
        assert 'ignoring NATS_STREAMING_MEMORY_LIMIT="much"' in log_of(server.name)
        # The kernel may kill the server at any moment, and podman fails to remove a container that is just exiting.
        run("podman", "kill", server.name, check=False)
        podman("wait", server.name)
    (ROOT / "oom").unlink(missing_ok=True)  # podman creates it in its working directory
