"""Runs the programs in examples/ in every language, as their README describes."""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.clients.builds import EXAMPLES, ClientProgram, ToolMissingError, example, stan_go_program
from tests.support.cluster import capabilities
from tests.support.cluster.commands import run
from tests.support.cluster.link_faults import FIREWALLS
from tests.support.cluster.namespaces import Network
from tests.support.commands.admin_process import in_process
from tests.support.network.ports import HOST, free_port
from tests.support.servers.log_reader import LogReader
from tests.support.servers.server_process import INTERPRETER, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

LANGUAGES = ("c", "node", "python")
TASKS = ("publish", "subscribe", "durable", "worker", "long_job", "replay")
TIMEOUT_S = 60.0


class Examples:
    """Runs the example programs of one language against one server."""

    def __init__(self, language: str, url: str, prefix: Sequence[str] = ()) -> None:
        self.language, self.environment, self.prefix = language, {**os.environ, "NATS_URL": url}, prefix

    def program(self, task: str) -> ClientProgram:
        if self.language == "go":
            return stan_go_program(EXAMPLES / "go" / f"{task}.go")
        try:
            return example(self.language, task)
        except ToolMissingError as missing:
            pytest.skip(f"examples in {self.language}: {missing}")

    def publish(self, channel: str, *texts: str) -> None:
        """Run the publisher, which must print a line for each text and exit by itself."""
        program = self.program("publish")
        done = subprocess.run(
            [*self.prefix, *program.command, channel, *texts],
            env=self.environment | program.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        printed = "".join(f"published {text}\n" for text in texts)
        assert (done.stdout, done.stderr, done.returncode) == (printed, "", 0)

    @contextmanager
    def started(self, task: str, *words: str) -> Iterator[tuple[subprocess.Popen[str], LogReader]]:
        """Yield a program's process and output, and kill it afterwards."""
        program = self.program(task)
        process = subprocess.Popen(
            [*self.prefix, *program.command, *words],
            env=self.environment | program.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert process.stdout is not None
        output = LogReader(process.stdout)
        try:
            yield process, output
        finally:
            process.kill()
            process.wait()
            output.join(TIMEOUT_S)

    @contextmanager
    def running(self, task: str, *words: str, stop: signal.Signals = signal.SIGTERM) -> Iterator[LogReader]:
        """Yield the program's output from the time it subscribes. It must exit cleanly on the signal `stop`."""
        with self.started(task, *words) as (process, output):
            output.wait_for("subscribed to ", timeout_s=TIMEOUT_S)
            yield output
            process.send_signal(stop)
            status = process.wait(TIMEOUT_S)
        assert (status, "Traceback" in output.text) == (0, False), (task, output.text)


def messages(output: LogReader) -> list[str]:
    """Return the output lines that show messages."""
    return [line for line in output.lines if line.startswith("#")]


@pytest.mark.parametrize("language", LANGUAGES)
def test_publish_subscribe_durable_worker_and_replay_examples_work(
    language: str, server: ServerProcess, names: str
) -> None:
    examples, channel = Examples(language, server.url), names
    with examples.running("worker", channel) as one, examples.running("worker", channel) as other:
        with examples.running("subscribe", channel, stop=signal.SIGINT) as subscriber:
            examples.publish(channel, "one", "two", "three")
            subscriber.wait_for("#3 three", timeout_s=TIMEOUT_S)
        with examples.running("durable", channel) as durable:
            durable.wait_for("#3 three", timeout_s=TIMEOUT_S)
        assert messages(durable) == messages(subscriber) == ["#1 one", "#2 two", "#3 three"]
        examples.publish(channel, "four")
        with examples.running("durable", channel) as durable:
            durable.wait_for("#4 four", timeout_s=TIMEOUT_S)
        # The previous message is redelivered if the program stopped between printing and acknowledging it.
        assert messages(durable) in (["#4 four"], ["#3 three", "#4 four"])
        with examples.running("replay", channel, "sequence", "3") as late:
            late.wait_for("#4 four", timeout_s=TIMEOUT_S)
        assert messages(late) == ["#3 three", "#4 four"]
        with examples.running("replay", channel, "seconds", "3600") as all_of_them:
            all_of_them.wait_for("#4 four", timeout_s=TIMEOUT_S)
        assert len(messages(all_of_them)) == 4
    assert sorted(messages(one) + messages(other)) == ["#1 one", "#2 two", "#3 three", "#4 four"]


def has_stan_go() -> bool:
    """Return whether Go finds stan.go without a download. Debian does not package it."""
    if shutil.which("go") is None:
        return False
    command = ["go", "list", "github.com/nats-io/stan.go"]
    done = subprocess.run(command, env=os.environ | {"GOPROXY": "off"}, capture_output=True, check=False)
    return done.returncode == 0


def publish_through_a_leader_kill(cluster: ThreeNodes, examples: dict[str, Examples]) -> dict[str, list[str]]:
    """Return each language's jobs, up to the one that its publisher had to retry."""
    jobs = [f"job-{number:05}" for number in range(30_000)]  # more than a publisher can finish
    published = {}
    with ExitStack() as stack:
        publishers = {name: stack.enter_context(one.started("publish", name, *jobs)) for name, one in examples.items()}
        for _, output in publishers.values():
            output.wait_for(f"published {jobs[10]}", timeout_s=TIMEOUT_S)
        leader = cluster.wait_leader()
        follower = next(node for node in cluster.running if node is not leader)
        follower.pause()  # delays the election until every publisher has timed out
        leader.kill()
        for name, (_, output) in publishers.items():
            output.wait_for("stan: publish ack timeout", timeout_s=TIMEOUT_S)
            published[name] = jobs[: output.text.count("published ") + 1]
        follower.resume()
        for name, (process, output) in publishers.items():
            output.wait_for(f"published {published[name][-1]}", timeout_s=TIMEOUT_S)
            process.kill()
    return published


@pytest.mark.parametrize("languages", ["go-node-python" if has_stan_go() else "node-python"])
def test_examples_lose_no_job_in_a_leader_kill_a_restart_of_all_nodes_or_a_lost_session(languages: str) -> None:
    """The languages share a cluster, and each has its own channel. The test's name shows whether Go took part."""
    cluster = ThreeNodes(cluster_id="test-cluster", options=("-allow_data_requests",), is_patient=True)
    examples = {name: Examples(name, cluster.url) for name in languages.split("-")}
    for one in examples.values():
        one.program("publish")  # no build may delay a publisher while the others run
    with cluster, ExitStack() as stack:
        workers = {name: stack.enter_context(one.running("worker", name)) for name, one in examples.items()}
        published = publish_through_a_leader_kill(cluster, examples)

        for node in cluster.running:
            node.kill()
        cluster.nats.kill()
        cluster.start()
        for name, one in examples.items():
            one.publish(name, "after-restart")
        for output in workers.values():
            output.wait_for("after-restart", timeout_s=TIMEOUT_S)

        for name, output in workers.items():
            client_id = output.wait_for("subscribed to ", timeout_s=TIMEOUT_S).split()[-1]
            closed = in_process("clients", "close", client_id, "--yes", "--server", cluster.url)
            assert closed.out == f'client "{client_id}" closed\n'
            examples[name].publish(name, "after-close")
        for name, output in workers.items():
            output.wait_for("after-close", timeout_s=TIMEOUT_S)
            assert "reconnecting: " in output.text
            assert {line.split()[1] for line in messages(output)} >= set(published[name])


@pytest.mark.parametrize("languages", ["go-node-python" if has_stan_go() else "node-python"])
@pytest.mark.full
def test_examples_start_and_continue_while_a_machine_drops_all_packets(languages: str) -> None:
    """Two addresses of one server stand for two machines. With the libraries' defaults, each step takes minutes."""
    capabilities.require(capabilities.Capability.NAMESPACES, capabilities.Capability.FIREWALL)
    firewall, (first, second) = FIREWALLS[capabilities.firewall()](), ("10.77.1.1", "10.77.1.2")
    jobs = [f"job-{number:05}" for number in range(30_000)]
    with Network(["host"]) as network, ExitStack() as stack:
        host = network.places["host"]
        for address in (first, second):
            run(*host.prefix, "ip", "addr", "add", address, "dev", "lo")
        command = (*host.prefix, *INTERPRETER)
        port = stack.enter_context(ServerProcess(command=command, options=("-a", "0.0.0.0"))).port
        urls = f"nats://{first}:{port},nats://{second}:{port}"
        examples = {name: Examples(name, urls, host.prefix) for name in languages.split("-")}

        firewall.drop(host.namespace, second)  # so that every program connects to the first
        workers = {name: stack.enter_context(one.running("worker", name)) for name, one in examples.items()}
        publishers = {}
        for name, one in examples.items():
            process, output = publishers[name] = stack.enter_context(one.started("publish", name, *jobs))
            output.wait_for(f"published {jobs[0]}", timeout_s=TIMEOUT_S)
            process.send_signal(signal.SIGSTOP)  # or it could finish while the others start

        firewall.clear(host.namespace)
        firewall.drop(host.namespace, first)
        for process, _ in publishers.values():
            process.send_signal(signal.SIGCONT)
        for name, one in examples.items():
            stack.enter_context(one.started("publish", name, "started-later"))
        for name, (process, output) in publishers.items():
            output.wait_for("retrying: ", timeout_s=TIMEOUT_S)
            count = output.text.rpartition("retrying: ")[0].count("published ") + 2
            output.wait_for(f"published {jobs[count]}", timeout_s=TIMEOUT_S)
            process.kill()
            for job in (*jobs[:count], "started-later"):
                workers[name].wait_for(job, timeout_s=TIMEOUT_S)


@pytest.mark.spec("B461", "B463")
def test_long_job_example_processes_a_job_once_although_it_takes_ten_ack_waits() -> None:
    """The example worker keeps extending the ack wait, so the job is not redelivered."""
    with ServerProcess(options=("--max_deliveries", "5")) as server, ExitStack() as stack:
        workers = {one: stack.enter_context(Examples(one, server.url).running("long_job", one)) for one in LANGUAGES}
        for channel in workers:
            Examples("c", server.url).publish(channel, "10", "invalid", "0")
        for output in workers.values():
            output.wait_for("#3 done", timeout_s=TIMEOUT_S)
            assert [line for line in messages(output) if not line.startswith("#3")] == ["#1 started", "#1 done"]
    dropped = re.findall(r'Message (\d) of channel "(\w+)" .* after (\d) deliveries', server.log)
    assert sorted((seq, channel) for seq, channel, count in dropped if count != "5") == [
        ("2", one) for one in LANGUAGES
    ]


FULL_DEAD_LETTERS = """store_limits {
  max_deliveries: 100, dead_letters: "dead.{channel}"
  channels { "dead.>": { max_age: "0s", max_inactivity: "0s", refuse_when_full: true, max_msgs: 1 } }
}"""


@pytest.mark.spec("B463")
@pytest.mark.parametrize("language", LANGUAGES)
def test_long_job_example_outlives_a_refused_term(language: str, tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text(FULL_DEAD_LETTERS)
    with ServerProcess(options=("-sc", str(tmp_path / "stan.conf"))) as server:
        examples = Examples(language, server.url)
        with examples.running("long_job", "jobs") as worker:
            examples.publish("jobs", "bad", "bad", "0")
            worker.wait_for("term failed", timeout_s=TIMEOUT_S)
            purge = in_process("channels", "purge", "dead.jobs", "--server", f"local://{server.pid}", "--yes")
            assert purge.status == 0, purge.err
            worker.wait_for("#3 done", timeout_s=TIMEOUT_S)
    assert messages(worker) == ["#3 started", "#3 done"]


@pytest.mark.parametrize("language", LANGUAGES)
def test_example_exits_with_an_error_without_a_server(language: str) -> None:
    examples = Examples(language, f"nats://{HOST}:{free_port()}")
    program = examples.program("publish")
    done = subprocess.run(
        [*program.command, "c", "x"],
        env=examples.environment | program.environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert (done.stdout, done.returncode) == ("", 1)
    assert done.stderr
    assert "Traceback" not in done.stderr


def test_every_language_has_every_task() -> None:
    helpers = {"python": "", "node": "connect.js", "c": "streaming.h"}
    for language, ending in (("python", "py"), ("node", "js"), ("c", "c")):
        programs = {path.name for path in Path(EXAMPLES / language).glob(f"*.{ending}")} - set(helpers.values())
        assert programs == {f"{task}.{ending}" for task in TASKS}
