"""Passes hostile names through every problem and refusal, and runs the commands that they suggest in a shell."""

import ast
import re
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import get_args
from unittest.mock import MagicMock

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.consumers.durables import command_for
from server.admin.jetstream.progress_rows import Commands
from server.broker.retention.skipped_jobs import SkippedJobs
from server.cluster.quorum_loss import QuorumLoss, ScaleDown
from server.errors import ServerError
from server.extensions.data_api.republishing import _with_way_out
from server.extensions.jetstream.client.api import _consumer_limit_advice
from server.extensions.jetstream.directions import crossing_room
from server.extensions.jetstream.directions.crossing_backlogs import _how_to_raise_limits
from server.extensions.jetstream.mirrors.locating import _foreign_message_error
from server.extensions.jetstream.requests.publisher_moves import stream_refusal
from server.extensions.jetstream.sources.source import Source
from server.monitoring.certificates import JWT, Expiring
from server.monitoring.commands import command
from server.monitoring.node_status import SnapshotSpace
from server.monitoring.status import facts, findings
from server.monitoring.status.problems import cluster, consumers, listing
from server.monitoring.status.problems.problem import Problem
from server.protocol import responses
from server.protocol.bridge_status import BridgeStatus, ConsumerProblemKind
from tests.architecture.checkout import ROOT, package_modules, relative

pytestmark = [pytest.mark.spec("O855"), pytest.mark.slow]

NAMES = [
    "a;touch${IFS}made;b",
    "a`touch${IFS}made`b",
    "a`stan-admin status --cluster=c; touch made`b",
    "$(touch made)",
    "a'; touch made; '",
    'a\\"; touch made; "\\',
    "a\ntouch made\n\u202e\x1b",
    "--yes",
    "~ {a,b} * !! > made é",
]

CLUSTER = "--cluster=c"

STUBS = """
record() { printf '%s\\0' "$@"; printf '\\1'; }
stan-admin() { record stan-admin "$@"; }
nats() { record nats "$@"; }
"""


def run_in_shell(lines: list[str], directory: Path) -> list[tuple[str, ...]]:
    """Return the arguments of each program that the lines start."""
    assert all(line.isprintable() for line in lines)  # otherwise a display would escape, and so change, the line
    done = subprocess.run(["bash", "-c", "\n".join((STUBS, *lines))], cwd=directory, capture_output=True, check=True)
    assert (done.stderr, list(directory.iterdir())) == (b"", [])
    return [tuple(call.split("\0")[:-1]) for call in done.stdout.decode().split("\1")[:-1]]


def call(program: str, arguments: list[str], *options: str) -> tuple[str, ...]:
    if arguments[0].startswith("-"):
        return (*program.split(), *options, "--", *arguments)
    return (*program.split(), *arguments, *options)


def troubled_node(name: str) -> facts.NodeFacts:
    return facts.NodeFacts(
        id=name,
        version=name,
        is_serving=True,
        unready=f"{name} is not ready",
        damage=name,
        recent_repair=name,
        scrub_error=name,
        shortage=name,
        slow_write_ms=1,
        is_nats_unresponsive=True,
        are_queue_groups_blocked=True,
        load=1,
        open_fds=1,
        max_fds=1,
        limits_digest=1,
        settings_digests={"users": 1},
        expiring=tuple(Expiring(kind, name, name, "today", has_expired=True) for kind in (JWT, "certificate")),
        undated=(name,),
        premature=(name,),
        unfit_for_routes=(name,),
        awaiting_restart=(name,),
        renewal_error=name,
        nats_connections=(1, 1),
        jetstream_fault=name,
    )


def backlogs(name: str) -> list[findings.Finding]:
    place = (name, 1, 7, name, 3)
    removal = (name, f"--client={name}")
    return [
        findings.Stuck(*place),
        findings.Stuck(*place, hung_client=name),
        findings.Stuck(*place, unresponsive=findings.Unresponsive(name, 1)),
        findings.Oversized(*place, blocked_by="max_payload", needed_bytes=1),
        findings.LateConsumer(*place, late_acks=findings.LateAcks(1, 1, 1, 1, 1)),
        findings.NearLimit(*place, limit="max_msgs"),
        findings.NearLimit(*place, kind="paused_near_limit", limit="max_msgs", paused_service=name),
        findings.Paused(*place, service=name, has_durable=True),
        findings.Paused(*place, service=f"{name}:{name}", has_durable=False),
        findings.HeldBack(*place, holder="paused", paused_service=name),
        findings.WaitingDeadLetters(*place),
        findings.WaitingDeadLetters(*place, moved_origin=name),
        findings.InheritedSettings(*place, blocked_by="max_msgs"),
        findings.StreamWarning(*place, text=name),
        findings.HeldBack(*place, holder="offline", removal=removal),
        findings.HeldBack(*place, holder="online", retry_ns=1),
        findings.HeldBack(*place, holder="moved", ack_subject=name),
        *(findings.HeldBack(*place, holder=holder) for holder in consumers.HOLDERS),
        *(findings.HeldBack(*place, holder="moved", hold=hold, removal=removal) for hold in consumers.MOVED_HOLDS),
        *(
            findings.MovedConsumer(*place, kind=one, text=name, removal=removal)
            for one in get_args(ConsumerProblemKind)
        ),
    ]


def all_problems(name: str) -> list[Problem]:
    copy = BridgeStatus(channel=name, stream=name, direction="to", last_sequence=0, lag=0, trouble=name, warning=name)
    leader = facts.LeaderFacts(
        members=[facts.MemberStatus(f"{name} down", is_up=False), facts.MemberStatus(f"{name} silent")],
        missing=[name],
        unowned=[name],
        stale=[name],
        future=[facts.FutureTimestamp(name, 11)],
        losses=[facts.RecentLoss(kind, name, name, 1, name) for kind in (*consumers.REFUSALS, *consumers._LOSSES)],
        backlogs=backlogs(name),
        copies=[copy.model_copy(update={"appending": 1})],
        moves=[facts.UnfinishedMove(name, name, name, "copying", name)],
    )
    peer = facts.NodeFacts(id=name, version=name, limits_digest=2, settings_digests={"users": 2})
    peers = {
        "diverged": replace(peer, is_diverged=True, snapshot_space=SnapshotSpace(2, 1)),
        "rebuilding": replace(peer, shortage=name, set_aside=name),
    }
    known = facts.Facts(own=troubled_node(name), leader=leader, peers=peers, connection=[CLUSTER])
    leaderless = facts.Facts(own=peer, has_leader=False, unreachable=[name])
    situations = (
        known,
        leaderless,
        replace(leaderless, quorum_loss=QuorumLoss([name], [name])),
        replace(leaderless, scale_down=ScaleDown([name])),
    )
    return [cluster.several_leaders(), *(one for each in situations for one in listing.find_problems(each)[0])]


@pytest.fixture(autouse=True)
def unlimited_list(monkeypatch):
    monkeypatch.setattr(listing, "PROBLEMS_MAX", 1000)
    monkeypatch.setattr(listing, "SAME_KIND_MAX", 1000)


def test_every_kind_of_problem_and_finding_gets_the_hostile_names():
    page = (ROOT / "docs/reference/problems.md").read_text(encoding="utf-8").partition("\n## ")[0]
    documented = {kind for cell in re.findall(r"(?m)^\| (`.*?) \|", page) for kind in re.findall(r"`(\w+)`", cell)}
    assert {problem.kind for problem in all_problems("a")} == documented
    assert {type(finding) for finding in backlogs("a")} == set(findings.Finding.__subclasses__())


@pytest.mark.parametrize("name", NAMES)
def test_commands_of_problems_get_the_names_as_arguments(name, tmp_path):
    problems = all_problems(name)
    owner = f"--client={name}"
    moves = ((), ("--back",), ("--accept-loss",))
    assert set(run_in_shell([line for problem in problems for line in problem.commands], tmp_path)) == {
        call("stan-admin messages skip", [name, "7"], "--consumer=3", CLUSTER),
        call("stan-admin messages ls", [name], "--from=7", CLUSTER),
        call("stan-admin dead-letters replay", [name], CLUSTER),
        call("stan-admin jetstream move-publishers", [name], "--back", CLUSTER),
        call("stan-admin channels purge", [name], CLUSTER),
        call("stan-admin channels purge", ["CHANNEL"], "--keep=1000", CLUSTER),
        call("stan-admin durables rm", [name, name], owner, CLUSTER),
        call("stan-admin durables resume", [name, name], CLUSTER),
        call("stan-admin durables resume", [name, name], f"--group={name}", CLUSTER),
        call("nats request", [name, "+TERM"]),
        *(call("stan-admin jetstream move-durable", [name, name], owner, *options, CLUSTER) for options in moves),
    }

    # Whatever else is between backticks is fixed text.
    for problem, harmless in zip(problems, all_problems("a"), strict=True):
        assert all(f"`{line}`" in problem.advice for line in problem.commands)
        assert other_code(problem) == other_code(harmless)


def other_code(problem: Problem) -> list[str]:
    return [part for part in problem.advice.split("`")[1::2] if part not in problem.commands]


def refusals(name: str) -> list[tuple[str, str, tuple[str, ...]]]:
    """Return each text, the pattern of its command, and the arguments that the command must have."""
    in_backticks, in_parentheses, whole = r"(?s).*`(.*)`", r"(?s).* \((nats stream edit .*)\)", "(.*)"
    channel = SimpleNamespace(name=name)
    config = {"name": name, "max_msgs": 1, "max_bytes": -1, "discard": "new"}
    info = {"config": config, "state": {"messages": 1, "bytes": 1}}
    durable = SimpleNamespace(durable=name, group=name)
    subscribe = SimpleNamespace(durable_name=name, client_id="shop")
    with pytest.raises(ServerError) as retired:
        Source.require_active(SimpleNamespace(is_retired=True, stream=name))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(crossing_room, "capacity_of", lambda *_: SimpleNamespace(channel=9, stream=1))
        no_room = crossing_room.limit_refusal(channel, MagicMock(), info, 1, 1)

    edit, move = "nats stream edit", "stan-admin jetstream move-publishers"
    return [
        (_foreign_message_error(channel, 1, 2), in_backticks, call(move, [name])),
        (_with_way_out(responses.PUBLISHERS_MOVED, name), in_backticks, call(move, [name], "--back")),
        (_consumer_limit_advice(name), in_backticks, call(edit, [name], "--max-consumers", "N")),
        (str(retired.value), in_backticks, call(edit, [name], "--retention", "limits")),
        (_how_to_raise_limits(config), in_parentheses, call(edit, [name])),
        (no_room, in_parentheses, call(edit, [name])),
        (stream_refusal(info, SimpleNamespace(messages=1, size=1)), in_parentheses, call(edit, [name])),
        (Commands().request("jetstream move-publishers", name), whole, call(move, [name])),
        (
            command_for(ClusterAddress(), "durables reset", name, durable, "--to", "1"),
            whole,
            call("stan-admin durables reset", [name, name], "--group", name, "--to", "1"),
        ),
        (
            SkippedJobs._advice(SimpleNamespace(admin_command=command), channel, subscribe, 1),
            ".*?run: (.*)",
            call("stan-admin durables reset", [name, name], "--client=shop", "--to=1", "--close-clients"),
        ),
    ]


@pytest.mark.parametrize("name", NAMES)
def test_commands_of_refusals_get_the_names_as_arguments(name, tmp_path):
    cases = refusals(name)
    lines = [re.match(pattern, text)[1] for text, pattern, _ in cases]
    assert run_in_shell(lines, tmp_path) == [arguments for _, _, arguments in cases]


UNFINISHED_COMMAND = re.compile(
    r"(stan-admin|stan-pub|stan-sub|\bnats (stream|consumer|request|pub|sub))( [a-z-]+)*( --?[\w-]+)*[ =][\"']?\Z"
)


def unquoted_values(source: str) -> list[str]:
    """Return the values that a formatted string or a log message puts into a command without `shell_quote`."""
    found = []
    tree = ast.parse(source)
    names = {id(node.args[0]) for node in ast.walk(tree) if is_call(node, "command_line")}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr | ast.TemplateStr) and id(node) not in names:
            for before, value in zip(node.values, node.values[1:], strict=False):
                is_in_command = isinstance(before, ast.Constant) and UNFINISHED_COMMAND.search(before.value)
                if is_in_command and not is_call(value.value, "shell_quote"):
                    found.append(ast.unparse(value.value))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found += (text for text in node.value.split("%s")[:-1] if UNFINISHED_COMMAND.search(text))
    return found


def is_call(node: ast.AST, function: str) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func) == function


def test_no_other_text_puts_an_unquoted_value_into_a_command():
    assert unquoted_values('f"remove it (nats stream rm {quote(stream)})"') == ["quote(stream)"]
    sources = {relative(path): path.read_text(encoding="utf-8") for path in package_modules()}
    found = {path: unquoted_values(text) for path, text in sources.items() if re.search("stan-|nats ", text)}
    assert {path: values for path, values in found.items() if values} == {}
