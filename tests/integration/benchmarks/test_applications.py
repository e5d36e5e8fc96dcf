"""The stan.go loads of the benchmark count what they do, and fail on a wrong reply. They run on a fake of stan.go."""

import shutil
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from benchmarks import loads
from benchmarks.loads import AnyLoad, Row, Steady, Target
from benchmarks.run import APPLICATIONS, CASES
from benchmarks.systems import Streaming
from tests.support.clients import load_programs
from tests.support.network.ports import free_port
from tests.support.servers.server_process import REPOSITORY

pytestmark = pytest.mark.full

SETTINGS_LOADS = sorted({str(case.load) for case in CASES.values() if case.suite == "settings"})
LOADS = [*APPLICATIONS, "large", "steady-500", "services-4", *SETTINGS_LOADS]


@pytest.fixture(scope="module", autouse=True)
def _built_with_the_fake(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Build the program outside the checkout, so that no benchmark can run it by mistake."""
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    directory = tmp_path_factory.mktemp("go")
    library = directory / "src/github.com/nats-io/stan.go"
    library.mkdir(parents=True)
    shutil.copy(REPOSITORY / "tests/support/clients/fake_stan.go", library)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(load_programs, "OUT", directory / "out")
        patch.setenv("GO111MODULE", "off")
        patch.setenv("GOPATH", str(directory))
        patch.setenv("GOCACHE", str(directory / "cache"))
        load_programs.build_applications()
        yield


def rounds(load: AnyLoad, *lengths_s: float) -> list[Row]:
    """Run one round of each length."""
    with Streaming(()).clients(Target(0, monitoring_port=free_port()), load) as application:
        return [application.send(seconds=length_s) for length_s in lengths_s]


@pytest.mark.parametrize("load", LOADS)
def test_each_benchmark_round_reports_a_positive_message_count(load: str) -> None:
    """In the fan-out load, a message counts once for each of the 50 subscribers."""
    for row in rounds(load, 0.01, 0.01):
        assert row["messages"] > 0
        assert load != "fan-out" or row["messages"] % 50 == 0


def test_steady_service_sends_its_rate_and_reports_its_latency_and_its_neighbour() -> None:
    for row in rounds(Steady(500, "deploy"), 0.01, 0.01):
        assert row["messages"] == 5
        assert 0 <= row["delivery_p50_us"] <= row["delivery_p99_us"]
        assert row["neighbour_per_s"] > 0


def test_idle_service_reports_no_latency() -> None:
    (row,) = rounds(Steady(0), 0.01)
    assert (row["messages"], row.keys()) == (0, {"messages", "seconds"})


def test_failure_of_the_neighbour_fails_the_load() -> None:
    with pytest.raises(load_programs.GeneratorError, match=r"channelsz.*connection refused"):
        rounds(Steady(500, "scrape"), 0.01)


@pytest.mark.parametrize("load", LOADS)
@pytest.mark.parametrize(
    ("fault", "text"), [("refuse", "publish refused"), ("alter", "another message"), ("store-twice", "sequence")]
)
def test_refused_altered_or_duplicated_publish_fails_the_load(
    monkeypatch: pytest.MonkeyPatch, load: str, fault: str, text: str
) -> None:
    monkeypatch.setenv("FAULT", fault)
    with pytest.raises(load_programs.GeneratorError, match=text):
        rounds(load, 0.01)


@pytest.mark.parametrize("load", ["fan-out", "workers", "replay", "services-4", "fan-out-500", "backlogs", "bulk"])
def test_unflagged_duplicate_delivery_fails_the_load(monkeypatch: pytest.MonkeyPatch, load: str) -> None:
    monkeypatch.setenv("FAULT", "deliver-twice")
    with pytest.raises(load_programs.GeneratorError, match=r"but received 1|1 was received twice"):
        rounds(load, 30)


@pytest.mark.parametrize(("expired", "is_accepted"), [(1999, False), (2000, True), (6000, True), (6001, False)])
def test_expiry_load_fails_unless_messages_expire_at_about_the_rate_of_publishing(
    monkeypatch: pytest.MonkeyPatch, expired: int, is_accepted: bool
) -> None:
    stored = iter([20_000, 20_000 - expired])
    clock = iter([0, loads.EXPIRY_WINDOW_S])
    monkeypatch.setattr(loads, "time", SimpleNamespace(sleep=lambda _: None, monotonic=lambda: next(clock)))
    monkeypatch.setattr(loads.Expiring, "send", lambda _, seconds: {"messages": 1000 * seconds})
    monkeypatch.setattr(loads.Expiring, "_stored_messages", lambda _: next(stored))
    with Streaming(()).clients(Target(0), "expiring") as clients:
        if is_accepted:
            assert clients.measure(seconds=1)["messages"] == expired
        else:
            with pytest.raises(load_programs.GeneratorError, match=f"{expired} messages expired, but about 4000"):
                clients.measure(seconds=1)
