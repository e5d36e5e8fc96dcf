"""A cluster whose channel is copied to or from JetStream, and the steps that its users and its operator can take."""

import json
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Final, Self

from server.admin.access.data_requests import DataLink
from server.admin.jetstream.status import collect
from server.admin.jetstream.verify import compare
from server.config.models.channel_limits import ChannelLimits
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import StoreLimits
from server.errors import ServerError
from server.nats.address import Address
from server.nats.dial import Security
from server.nats.link import Link
from server.protocol.bridge_status import BridgeStatus
from tests.simulation.checks import Checks
from tests.simulation.client import SUBJECTS, Client, Subscription
from tests.simulation.group import Group
from tests.simulation.network import Dialled, Socket
from tests.simulation.profile import CLUSTER_ID
from tests.simulation.simulation import Simulation
from tests.simulation.violation import ViolationError
from tests.support.checkers.history import Kind

from .checker import NAME, NO_ROW, Checker
from .model import Packet
from .site import Site

MIRROR: Final = JetStreamOptions(mirror=(NAME,))
SOURCE: Final = JetStreamOptions(source=(f"{NAME}={NAME}",), refuse_publishes=True)

RESTORE_S: Final = 2.0
"""The time that a restore takes, in seconds."""


class World(Simulation):
    """A simulation with one channel, which starts mirrored in the first cluster group.

    An action that a fault prevents does nothing.
    """

    def __enter__(self) -> Self:
        super().__enter__()
        self.site, self.other_site = Site(self), Site(self)
        self.checker = Checker(self, [self.site.model, self.other_site.model])
        self.client = Client(self, "me", is_judged=False)
        self.has_applications = False
        """Whether the publishers use the stream instead of the channel."""
        for group in self.groups:
            group.jetstream, group.on_entry = self.site.accept, self.checker.applied
            group.settings["jetstream"] = MIRROR
        self.reload()
        self.loop.owner = self
        with self.loop.running():
            self._link = Link(name="admin", servers=("nats://127.0.0.1:1",), security=Security(), on_closed=None)
        self.do(self._link.connect())
        return self

    async def dial(self, address: Address, _name: str) -> Dialled:
        """Connect `stan-admin` to the simulated network."""
        max_payload = self.profile.max_payload
        return Dialled(Socket(self.network, "c0", self.loop, max_payload), address, {"max_payload": max_payload})

    @property
    def is_source(self) -> bool:
        return any(group.settings["jetstream"].source for group in self.groups)

    @property
    def owner(self) -> Group:
        """The cluster group that has the channel, or the first if it does not exist."""
        name, _ = self.checker.timeline.channel or (self.groups[0].name, 0)
        return next(one for one in self.groups if one.name == name)

    def _admin(self, work: Callable[[DataLink], Coroutine[Any, Any, Any]]) -> Any:
        """Run a `stan-admin` coroutine, and return its result, or None after an error."""

        async def attempt() -> Any:
            try:
                return await work(DataLink(self._link, CLUSTER_ID))
            except ServerError as error:
                self.note(f"stan-admin: {error}")

        return self.do(attempt(), "stan-admin did not finish", 200.0)

    def _command(self, verb: str, **fields: object) -> Any:
        return self.do(self.client.command(verb, channel=NAME, **fields))

    # ---- users

    def create_stream(self, **limits: int) -> None:
        config = json.dumps({"name": NAME, "subjects": [NAME], **limits}).encode()
        self.site.model.receive(Packet(f"$JS.API.STREAM.CREATE.{NAME}", data=config))

    async def send(self, client: Client, count: int) -> None:
        """Publish to the channel, or directly to the stream once it has become the channel's source."""
        if not self.is_source:
            await client.connect()
            for _ in range(count):
                client.publish(NAME)
        if self.has_applications and self.site.is_up:
            self.publish_to_stream(count)

    def publish_to_stream(self, count: int) -> None:
        for _ in range(count):
            data = b"application:%d" % next(self.numbers)
            self.site.model.receive(Packet(NAME, data=data))
            if any(one.packet.data == data for one in self.checker.stream.history[-1:]):
                self.checker.ledger.sent[data] = "application"
                self.note(f"published {data!r} as {self.checker.stream.last_seq}")

    def publish(self, count: int, wait_s: float = 0.5) -> None:
        self.do(self.send(self.client, count))
        self.wait(wait_s)

    def leave_durable(self, ack_share: float) -> None:
        """Create a durable that acknowledges a share of the messages and goes offline."""
        recording = self.record(NAME, Kind.DURABLE)
        subscription = Subscription(self.client, recording, lambda: 1e6 * (self.random.random() >= ack_share))
        self.do(self.client.connect())
        self.do(subscription.open())
        self.wait(0.2)
        self.do(subscription.end(SUBJECTS.close))

    def work(self, count: int = 1000, ack_share: float = 1.0) -> None:
        """Let a worker of each moved durable's consumer fetch up to `count` jobs, and finish a share of all it has."""
        model, stream = self.site.model, self.checker.stream
        for name in sorted(stream.consumers.keys() & self.checker.timeline.moved.keys()) if self.site.is_up else ():
            request = json.dumps({"batch": count, "no_wait": True}).encode()
            model.receive(Packet(f"$JS.API.CONSUMER.MSG.NEXT.{NAME}.{name}", "worker.inbox", data=request))
            for one in stream.messages:
                if one.seq in stream.consumers[name].unacked and self.random.random() < ack_share:
                    self.note(f"{name} finishes {one.packet.data!r}")
                    self.checker.finished[name].add(one.packet.data)
                    model.receive(Packet(f"$JS.ACK.{NAME}.{name}.1.{one.seq}", "worker.inbox", data=b"+ACK"))

    # ---- changes

    def reload(self, max_msgs: int = 0, max_age_s: int = 0, max_inactivity_s: int = 0, max_bytes: int = 0) -> None:
        """Set the channel's limits in all cluster groups. A profile's limits of a full channel take precedence."""
        profile = self.profile
        limits = {
            "max_msgs": profile.full_msgs or max_msgs,
            "max_bytes": profile.full_bytes or max_bytes,
            "max_age_ns": max_age_s * 10**9,
            "max_inactivity_ns": max_inactivity_s * 10**9,
            "remove_acked": profile.remove_acked,
            "refuse_when_full": profile.refuses,
        }
        self.note(f"-- limits: {limits}")
        for group, name in zip(self.groups, (NAME, "other"), strict=False):
            group.settings["limits"] = StoreLimits(channels={name: ChannelLimits()}, **limits)
            for host in group.hosts.values():
                if host.process is not None:
                    host.process.loop.call_soon(host.process.reload)

    def purge(self, keep: int) -> None:
        for one in (self._command("read.channels", keep=keep) or {}).get("channels", ()):
            self._command("change.channels.purge", id=one["id"], first=one["first_kept"])

    def delete(self) -> None:
        if channel := self.checker.timeline.channel:
            self.checker.doomed.add(channel)
            self._command("change.channels.delete", id=channel[1], close_clients=True)

    def move(self) -> None:
        """Begin to move the channel to the other cluster group."""
        for group in [one for one in self.groups if one is not self.owner]:
            self._command("change.channels.move", to=group.name)

    def move_publishers(self, **options: bool) -> bool:
        """Request that the publishers move to JetStream, or `back`, and return whether that has finished."""
        return bool((self._command("change.jetstream.publishers", **options) or {}).get("is_done"))

    def _stop(self, groups: list[Group], seconds: float) -> None:
        """Kill all nodes of `groups`, and keep them down for a while."""
        for host in (hosts := [host for group in groups for host in group.hosts.values()]):
            host.is_wanted = False
            if host.process is not None:
                host.process.kill()
        self.wait(seconds)
        for host in hosts:
            host.is_wanted = True

    def restart(
        self, options: JetStreamOptions, second: JetStreamOptions | None = None, *, down_s: float = 0.5
    ) -> None:
        """Restart all nodes with another `jetstream` section. The `second` cluster group may get a different one."""
        self.note(f"-- restart with {options.mirror=} {options.source=}")
        self._stop(self.groups, down_s)
        self.checker.reversed_at, self.has_applications = self.time.now, bool(options.source)
        for group, own in zip(self.groups, (options, second or options), strict=False):
            group.settings["jetstream"] = own
            for host in group.hosts.values():
                group.start(host)

    def reverse(self) -> None:
        """Turn the mirror into a source, or the reverse. As the manual requires, a source must first have no lag."""
        self.has_applications = False
        row = self.status() if self.is_source else NO_ROW
        if NAME in self.site.model.streams and row and not (row.trouble or row.lag or row.appending):
            self.counts["reversals"] += 1
            self.restart(MIRROR if self.is_source else SOURCE)
        self.has_applications = self.is_source

    def back_up(self) -> Callable[[], None]:
        """Back up the channel's cluster group. The returned function restores it, unless the channel has moved."""
        group = self.owner
        if not self.time.run_until(group.is_converged, self.time.now + 2.0) or not self._is_home(group):
            return lambda: None
        self.note("-- backup")
        applied, moves = list(group.checks.log), self.counts["moves"]
        logs = {one: replace(one.journal.log, entries=list(one.journal.log.entries)) for one in group.hosts.values()}
        backup = (self.checker.timeline.copy(), self.time.now, self.checker.stream.last_seq)

        def restore() -> None:
            if self.counts["moves"] != moves or not self._is_home(group):
                return
            self.note("-- restore")
            self.counts["restores"] += 1
            self._stop([group], RESTORE_S)
            self.checker.restored(*backup)
            group.checks = Checks(group)
            group.checks.log, group.checks.restored_index = list(applied), len(applied)
            for host, log in logs.items():
                host.journal.log = replace(log, entries=list(log.entries))
                group.rewind(host, len(applied))
                group.start(host)

        return restore

    def _is_home(self, group: Group) -> bool:
        """Return whether `group` is known to own the channel, and no move is under way."""
        states = [one.leader() and one.leader().store.state for one in self.groups]
        return not group.name or all(
            one and not (one.arriving or one.offered) and one.homes.get(NAME, "eu") == group.name for one in states
        )

    # ---- commands whose results are checked

    def move_durable(self) -> None:
        """Move an offline durable to a consumer. If it has already moved, JetStream first loses that consumer."""
        leader, time, stream = self.owner.leader(), self.time.now, self.checker.stream
        offline = [one for one in leader.store.state.subscriptions.values() if not one.is_online] if leader else []
        if not offline:
            return

        durable = self.random.choice(offline)
        if durable.moved is not None:
            stream.consumers.pop(durable.moved.consumer, None)
        unacked = [
            one for one in self.checker.timeline.held() if one.seq > durable.floor and one.seq not in durable.acked
        ]
        removed = [one for one in stream.history if one not in stream.messages]
        result = self._command("change.jetstream.move", id=durable.subscription_id)
        if not result or result.get("existed"):
            return

        self.checker.check_consumer(result["consumer"], unacked, time, may_repeat=result.get("recreated", False))
        if result.get("recreated"):
            self.counts["recreated consumers"] += 1
        else:
            self.counts["moved durables"] += 1
            self.checker.check_backlog(unacked, removed)

    def verify(self) -> None:
        line, time = self.checker.timeline.copy(), self.time.now
        summary = line.channel and self._admin(lambda data: compare(data, NAME, None, lambda _done, _total: None))
        if summary and not summary.differences and line.channel == self.checker.timeline.channel:
            self.counts["verifications"] += 1
            self.checker.check_comparison(summary, line.held(), time)

    def status(self) -> BridgeStatus | None:
        """Request and check the status. Return the channel's row, or None if the status is incomplete."""
        time = self.time.now
        unapplied = self.checker.unapplied(self.owner.leader())
        report = self._admin(lambda data: collect(data, [one.name for one in self.groups if one.name]))
        self.note(f"status: {report}")
        self.checker.check()
        if report is None or report.errors:
            return None
        rows = [one for one in report.rows if one.channel == NAME]
        if self.is_source and not any(one.direction == "from" for one in rows):
            raise ViolationError("unlisted", f"the status omits a configured source: {report}")
        row = max(rows, key=lambda one: (one.trouble, one.lost, one.lag or 0), default=NO_ROW)
        if report.is_clean:
            self.counts["clean statuses"] += 1
            self.checker.check_status(row, time, unapplied)
        return row

    def drain(self) -> None:
        """Work until the channel is empty, and check that every accepted job has been finished."""
        checker = self.checker

        def unrest() -> str:
            self.work()
            checker.check()
            if unfinished := checker.ledger.sent.keys() - set().union(*checker.finished.values()):
                return f"{len(unfinished)} jobs are unfinished, such as {min(unfinished)!r}"
            return f"the channel holds {held} finished jobs" if (held := len(checker.timeline.held())) else ""

        self.settle(unrest)

    def catch_up(self) -> None:
        """Wait until the status is clean and shows no lag. If another publisher blocks the mirror, make it a source."""

        def unrest() -> str:
            row = self.status()
            if row and "another publisher" in row.trouble and self.counts["reversals"] and not self.is_source:
                self.restart(SOURCE)
            return f"the status is {row}" if row is None or row.trouble or row.lag or row.appending else ""

        self.settle(unrest)
