"""Runs one round: traffic, then each of the operator's steps with its checks, and more traffic after each.

A takeover or an import must equal a restart of the original on a copy, and the original on an export must equal a
restart of this server. A node that waits for the others has a role, a node's old files do not serve after an import,
and all nodes join after a restore. Later steps must still work after the original's files are removed.

Before the import of a cluster, one more request follows the last one that `max_subs` may have refused, because the
command does not know that limit (O530).
"""

import copy
import hashlib
import os
import random
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from tests.support.original.rounds import checker
from tests.support.original.rounds.clients import Clients, Memory
from tests.support.original.rounds.comparison import differences, observe, restart_of_original
from tests.support.original.rounds.probe import View, channels_of, read_messages, wait_for_expiry
from tests.support.original.rounds.site import KEY, Node, Site, ViolationError, until
from tests.support.original.rounds.traffic import Traffic
from tests.support.servers import warm_python

OWN: Final = "stan..data"
ORIGINAL_FILES: Final = ("server.dat", "clients.dat", "*/subs.dat", "*/msgs.[0-9]*")
"""The files that the manual of release 0.6.0 told operators to remove."""

NOT_JOINING_TEXT: Final = "not joining yet"


def last_sequences(node: Node) -> dict[str, int]:
    return {channel["name"]: channel["last_seq"] for channel in channels_of(node)}


def require_none(problems: Sequence[str]) -> None:
    if problems:
        raise ViolationError("\n".join(problems))


class Round:
    """One migration round. Each `step_NAME` method is a step of `plan.STEPS`, before and after which a node serves."""

    def __init__(self, site: Site, seed: int) -> None:
        self.site = site
        self.chance = random.Random(f"round {seed}")
        self.timeline: list[str] = []
        self.clients: Clients | None = None
        self._steps: Sequence[str] = ()
        self._at_switch: tuple[str, Memory, Site] | None = None
        """The nodes that were replaced first, the clients at that time, and a copy of the original's files."""

    async def begin(self, memory: Memory) -> None:
        if self.site.setup.has_random_subjects:
            self.site.write_random_subjects()
        await self._attach(memory)
        self.site.start(self.site.names, is_original=True)
        await self.traffic(self.chance.randint(15, 60))

    async def run(self, steps: Sequence[str]) -> None:
        self._steps = steps
        for number, step in enumerate(steps, 1):
            self.timeline.append(step)
            await getattr(self, f"step_{step.replace('-', '_')}")()
            await self._check_ledger()
            if number < len(steps):
                await self.traffic(self.chance.randint(5, 30))

    async def close(self) -> None:
        if self.clients is not None:
            await self.clients.nats.close()

    async def traffic(self, count: int) -> Traffic:
        leader = await self.site.leader()
        is_original_cluster = leader.is_original and self.site.setup.is_clustered
        traffic = Traffic(
            self.clients,
            self.chance,
            self.timeline,
            is_original_cluster=is_original_cluster,
            has_snapshot=self.site.has_snapshot,
        )
        await traffic.run(count)
        if is_original_cluster:
            # A restart loses the messages of a queue member that has left, unless their transfer is in the log.
            await traffic.pause()
            for _ in range(self.chance.choice((0, 2))):
                await traffic.publish()
        await wait_for_expiry(leader, self.site.setup)
        return traffic

    async def step_switch(self) -> None:
        """Replace the original on all nodes."""
        await self.step_partial()
        await self.step_last()

    async def step_partial(self) -> None:
        """Replace a quorum, together or in a rolling update. The third of three nodes keeps running the original.

        The reference is a restart of the same quorum, because the logs of different nodes may end at different entries.
        """
        site, reference = self.site, self._reference_site()
        quorum = "".join(self.chance.sample(site.names, len(site.names) // 2 + 1))
        first = quorum[:-1] if self.chance.random() < 0.6 else ""
        await self._wait_for_followers()
        if first:
            self._stop_original(first, reference)
            site.start(first, is_original=False)
            await until(
                lambda: site.nodes[first].show("serverz").get("role") == "Follower", "a waiting node has a role", 10
            )
            await self.traffic(10)
        rest = quorum.removeprefix(first)
        self._stop_original(rest, reference)
        self._at_switch = quorum, copy.deepcopy(self.clients.memory), self._reference_site()
        for name in quorum:
            reference.copy(name, self._at_switch[2])
        await self._compare_takeover(rest, reference, quorum)

    async def step_last(self) -> None:
        """Replace the node that still runs the original."""
        left = [name for name, node in self.site.nodes.items() if node.is_original]
        self.site.stop(left)
        self.site.start(left, is_original=False)
        await self._wait_for_followers()

    async def step_import(self) -> None:
        """Import into a new directory. The other nodes first start on their old files by mistake, and then empty."""
        site, reference = self.site, self._reference_site()
        quorum, others = site.names[:2], site.names[1:]
        if site.setup.is_clustered and site.setup.has_limits:
            # `import` does not know `max_subs`, so only a later request shows it that one was refused (O530).
            await (await self.traffic(0)).invalid_durable_name(checker.FULL)
        node_id = (await site.leader()).show("serverz").get("node_id") if site.setup.has_generated_id else "a"
        await self._wait_for_followers()
        self._stop_original(site.names, reference)
        home = site.new_path("imported") / "a"
        home.mkdir(parents=True)
        self._command("server", "import", "stan-file", *self._sources(quorum), *self._target(home, node_id))
        site.homes["a"] = home
        await self._compare_takeover("a", reference, quorum)
        if others:
            await self.traffic(5)
            site.start(others, is_original=False)
            await until(self._have_old_nodes_decided, "the nodes on old files join the cluster, or log why they do not")
            site.stop(waiting := [name for name in others if NOT_JOINING_TEXT in site.nodes[name].log])
            site.homes |= {name: home.with_name(name) for name in waiting}
            site.start(waiting, is_original=False)
            await self._wait_for_followers()

    async def step_beside(self) -> None:
        """Start this server on the directories of a running original, and require that it exits."""
        name = self.chance.choice(self.site.names)
        node = self.site.spawn(name, self.site.options(name, is_original=False), is_original=False, is_isolated=True)
        await self._expect_refusal(node, "while the original is running")

    async def step_mistake(self) -> None:
        """Start the original on this server's directories with random options. It must exit and change nothing."""
        site = self.site
        site.stop(is_killed=self.chance.random() < 0.3)
        for name in site.names:
            await self._start_original_by_mistake(name)
        site.start(site.names, is_original=False)
        await self._wait_for_followers()

    async def step_undo(self) -> None:
        """Roll back without an export. The original must then serve what it had at the switch."""
        site, (quorum, memory, reference) = self.site, self._at_switch
        expected = await restart_of_original(reference, quorum, memory, is_corrected=False)
        site.stop()
        for home in site.homes.values():
            # A node that was killed during its takeover has not recorded its directory in the Raft log yet.
            places = ["--dir", home / "store", *["--log-path", home / "log"] * site.setup.is_clustered]
            self._command("server.admin", "migrate", "undo", *places, "--to", site.new_path("undone"), "--yes")
        await self._attach(memory)
        view = await self._observe(quorum, is_original=True, is_after_snapshot=reference.has_snapshot)
        require_none(differences(expected, view))
        site.start(set(site.names) - set(quorum), is_original=True)
        await self._wait_for_followers()  # a node with a later term deposes the original's leader once

    async def step_finish(self) -> None:
        """Delete or move the original's files while this server is running. After a restore they must be moved."""
        is_kept = "restore-in-place" in self.timeline or self.chance.random() < 0.3
        for home in self.site.homes.values():
            target = ["--to", self.site.new_path("finished")] * is_kept
            self._command("server.admin", "migrate", "finish", "--dir", home / "store", *target, "--yes")
            if left := [*home.glob("store/*/msgs.[0-9]*"), *home.glob("log/*/raft.log")]:
                raise ViolationError(f"migrate finish has left {left}")

    async def step_remove(self) -> None:
        """Delete the original's files by hand instead of with `migrate finish`, which leaves its Raft log in place."""
        for home in self.site.homes.values():
            for path in [path for pattern in ORIGINAL_FILES for path in home.glob(f"store/{pattern}")]:
                path.unlink()

    async def step_restore(self) -> None:
        """Restore a backup into a new directory. The other nodes start empty."""
        backup, node_id = await self._back_up_and_stop()
        homes = self.site.new_path("restored")
        self.site.homes = {name: homes / name for name in self.site.names}
        await self._restore(backup, self._target(homes / "a", node_id))

    async def step_restore_in_place(self) -> None:
        """Restore a backup into the subdirectory of the original's directory. All nodes keep the original's files."""
        backup, node_id = await self._back_up_and_stop()
        home = self.site.homes["a"]
        for path in [path for one in self.site.homes.values() for path in one.rglob(OWN)]:
            shutil.rmtree(path)
        shutil.rmtree(home / "log", ignore_errors=True)
        await self._restore(backup, self._target(home, node_id, f"store/{OWN}"))

    async def step_export(self) -> None:
        """Return to the original by an export. A node that was never replaced keeps running on its old files."""
        site = self.site
        ours = "".join(name for name in site.names if not site.nodes[name].is_original)
        ids = {name: site.nodes[name].show("serverz").get("node_id") or name for name in site.names}
        await self._keep_one_set_of_subjects()
        await self._wait_for_followers()
        site.stop(ours)
        back = site.new_path("exported")
        words = ["--dir", back, "--nodes", ",".join(ids.values())]
        if not site.setup.is_clustered:
            (back / "a").mkdir(parents=True)
            words = ["--dir", back / "a/store"]
        self._command("server", "export", "stan-file", *self._sources(ours), *words)
        await self.close()
        expected, clients = await observe(site, ours, self.clients.memory, is_original=False)
        await clients.nats.close()
        site.stop(ours)
        site.homes |= {name: back / ids[name] for name in ours}
        require_none(differences(expected, await self._observe(ours, is_original=True), marking=expected))

    async def _keep_one_set_of_subjects(self) -> None:
        """Close the clients whose subjects differ from the oldest client's, because the original serves one set."""
        prefixes = {client_id: client.subjects.pubPrefix for client_id, client in self.clients.connected.items()}
        for client_id, prefix in prefixes.items():
            if prefix != next(iter(prefixes.values())):
                await self.clients.close(client_id)
        await wait_for_expiry(await self.site.leader(), self.site.setup)

    def _have_old_nodes_decided(self) -> bool:
        new, *old = self.site.nodes.values()
        if len(serving := self.site.serving()) > 1:
            raise ViolationError(f"old files serve beside a newer cluster: {[node.name for node in serving]}")
        return all(NOT_JOINING_TEXT in node.log or last_sequences(node) == last_sequences(new) for node in old)

    def _reference_site(self) -> Site:
        return Site(self.site.setup, self.site.new_path("reference"))

    def _stop_original(self, names: str, reference: Site) -> None:
        self.site.stop(names, is_killed=self.chance.random() < 0.3)
        for name in names:
            self.site.copy(name, reference)

    async def _observe(self, names: str, *, is_original: bool, is_after_snapshot: bool = False) -> View:
        await self.close()
        view, self.clients = await observe(
            self.site, names, self.clients.memory, is_original=is_original, is_after_snapshot=is_after_snapshot
        )
        return view

    async def _compare_takeover(self, names: str, reference: Site, quorum: str) -> None:
        """Start this server on `names`, and compare it with a restart of the original on `quorum`."""
        expected = await restart_of_original(reference, quorum, self.clients.memory)
        view = await self._observe(names, is_original=False, is_after_snapshot=reference.has_snapshot)
        require_none(differences(expected, view, marking=view if self.site.setup.is_clustered else None))

    async def _attach(self, memory: Memory) -> None:
        await self.close()
        self.clients = await Clients.attach(self.site.nats.url, memory)

    async def _check_ledger(self) -> None:
        leader, setup = await self.site.leader(), self.site.setup
        await wait_for_expiry(leader, setup)
        channels = await read_messages(leader, self.clients)
        served = {name: {one.sequence: checker.label(one.data) for one in found} for name, found in channels.items()}
        require_none(checker.violations(self.clients.memory.acknowledged, served, has_limits=setup.has_limits))

    async def _wait_for_followers(self) -> None:
        """Wait until all nodes that run the same program as the leader have its messages."""
        leader = await self.site.leader()
        for node in self.site.nodes.values():
            if node is not leader and node.is_original == leader.is_original:
                await until(
                    lambda node=node: last_sequences(node) == last_sequences(leader),
                    f"{node.name} catches up with the leader",
                )

    async def _start_original_by_mistake(self, name: str) -> None:
        before = self._digests(name)
        node = self.site.spawn(name, self._any_options(name), is_original=True, is_isolated=True)
        try:
            await self._expect_refusal(node, "although this server's data is newer")
        finally:
            if changed := sorted(path for path, _ in before.items() - self._digests(name).items()):
                raise ViolationError(f"the original has changed or deleted {changed}")

    async def _expect_refusal(self, node: Node, circumstance: str) -> None:
        await until(lambda: node.has_been_ready or not node.is_running, f"{node.name} exits {circumstance}", 10)
        node.kill()
        if node.has_been_ready:
            raise ViolationError(f"{node.name} serves {circumstance}")

    def _any_options(self, name: str) -> list[str]:
        chance, file = self.chance, self.site.new_path("conf")
        usual = self.site.options(name, is_original=True)
        file.write_text('streaming {store_limits {channels {">": {max_inactivity: "1ms"}}}}')
        words = chance.choice((usual, usual, [*usual, "-sc", str(file)], ["-sc", str(file)], []))
        extras = [["-mi", "1ms"], ["-file_truncate_bad_eof"], ["-file_parallel_recovery", "4"]]
        if "undo" not in self._steps:  # even a failed start applies the limit to the original's own files
            extras.append(["-mm", "1"])
        return [*words, *(word for extra in extras if chance.random() < 0.25 for word in extra)]

    def _digests(self, name: str) -> dict[str, str]:
        """Return the checksum of each of this server's files on a node."""
        home = self.site.homes[name]
        theirs = {path for pattern in ORIGINAL_FILES for path in home.glob(f"store/{pattern}")}
        theirs |= {*home.glob("store/.*.lck"), *home.glob("log/*/raft.log"), *home.glob("log/*/snapshots/*/*")}
        files = [path for path in home.rglob("*") if path.is_file() and path not in theirs]
        return {str(path.relative_to(home)): hashlib.sha1(path.read_bytes()).hexdigest() for path in files}

    async def _back_up_and_stop(self) -> tuple[Path, str]:
        """Take a backup, publish more, and stop. The clients and the ledger return to the time of the backup."""
        site, backup = self.site, self.site.new_path("backup")
        monitors = ",".join(node.monitoring_url.removeprefix("http://") for node in site.nodes.values())
        node_id = site.nodes["a"].show("serverz").get("node_id")
        self._command("server.admin", "backup", "--dir", site.homes["a"] / "store", "--monitor", monitors, backup)
        memory = copy.deepcopy(self.clients.memory)
        await self.traffic(5)
        site.stop()
        await self._attach(replace(memory, tokens=self.clients.memory.tokens))
        return backup, node_id

    async def _restore(self, backup: Path, target: Sequence[object]) -> None:
        self._command("server.admin", "restore", backup, *target)
        if self.chance.random() < 0.4:
            await self._start_original_by_mistake("a")
        self.site.start("a", is_original=False)
        await self.site.leader()
        for client_id in list(self.clients.connected):  # their pings fail after a restore
            await self.clients.close(client_id)
        self.site.start(self.site.names[1:], is_original=False)
        await self._wait_for_followers()

    def _sources(self, names: str) -> list[object]:
        homes = [self.site.homes[name] for name in names]
        logs = [word for home in homes for word in ("--source-log-path", home / "log")]
        return [*(home / "store" for home in homes), *logs * self.site.setup.is_clustered]

    def _target(self, home: Path, node_id: str, store: str = "store") -> list[object]:
        cluster = ["--clustered", "--node-id", node_id, "--log-path", home / "log"]
        return ["--dir", home / store, *cluster * self.site.setup.is_clustered]

    def _command(self, module: str, *words: object) -> None:
        key = {"NATS_STREAMING_ENCRYPTION_KEY": KEY} if self.site.setup.is_encrypted else {}
        done = warm_python.run(module, [str(word) for word in words], environment=os.environ | key)
        self.timeline.append(f"  $ {' '.join(done.args)}\n{done.stdout}{done.stderr}")
        if done.returncode:
            raise ViolationError(f"{' '.join(done.args[1:3])} has failed: {(done.stderr or done.stdout).strip()}")
