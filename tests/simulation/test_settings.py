"""Liveness: once all running nodes have one configuration and the leader was reloaded, it is in effect (B478)."""

from unittest.mock import patch

import pytest

from server.broker import protection
from server.broker.channels import Channels
from server.cluster import limits, node
from server.config.model import StoreLimits
from tests.simulation.client import Client, Subscription
from tests.simulation.host import Host
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario
from tests.simulation.violation import ViolationError
from tests.support.history import Kind

pytestmark = pytest.mark.slow

SEEDS = range(4)
CONFIGURATIONS = (
    StoreLimits(max_msgs=5, remove_acked=True, refuse_when_full=True, keep_for=("audit",)),
    StoreLimits(max_msgs=9, refuse_when_full=True, keep_for=("mail:q",), single_active=True),
    StoreLimits(remove_acked=True, max_deliveries=2),
    StoreLimits(max_msgs=0, max_bytes=0),
    StoreLimits(max_msgs=2, max_age_ns=10**9),
)


class Reconfiguration(Scenario):
    """A cluster whose operator restarts, reloads and rolls back its nodes with random configurations."""

    def run(self) -> None:
        self.group.settings["limits"] = CONFIGURATIONS[0]
        self.form()
        client = Client(self, "me")
        self.do(client.connect())
        client.publish("a")
        self.wait(0.5)
        choice = self.random.choice
        hosts = list(self.hosts.values())
        for _ in range(3):
            for _ in range(4):
                self.group.settings["limits"] = choice(CONFIGURATIONS)
                choice((self.restart, self.reload, self.roll_back))(choice((*hosts, self.serving().host)))
            if choice((False, True, True)):
                choice(hosts).process.kill()
                self.await_leader()
            self.unify(choice(CONFIGURATIONS))
            self.form()

    def await_leader(self) -> None:
        self.until(lambda: self.leader() and self.leader().serves_clients, "no leader serves", 20.0)

    def restart(self, host: Host) -> None:
        host.process.kill()
        self.start(host)
        self.wait(2.0)
        self.await_leader()

    def reload(self, host: Host) -> None:
        host.process.loop.call_soon(host.process.reload)
        self.wait(self.random.choice((0.01, 1.5)))

    def roll_back(self, host: Host) -> None:
        """Let the host lead like release 0.7.0, which neither reads nor updates the record, and upgrade it again."""
        with patch.object(Channels, "_inherit"), patch.object(Channels, "record_settings"):
            self.restart(host)
            self.begin("" if self.leader() is host.process else host.node_id)
        self.restart(host)

    def unify(self, wanted: StoreLimits) -> None:
        """Give the running nodes one configuration in any order, and wait for its effect."""
        self.group.settings["limits"] = wanted
        hosts = [one.host for one in self.group.running()]
        self.random.shuffle(hosts)
        for host in hosts[: self.random.randrange(3)]:
            self.restart(host)
        for host in hosts:
            self.reload(host)
        self.settle(lambda: "" if self.is_in_effect(wanted) else "the configuration is not in effect", 5.0)

    def is_in_effect(self, wanted: StoreLimits) -> bool:
        expected = wanted.rules().global_limits
        channels = [one.store.state.channels["a"] for one in self.group.running()]
        return self.serving()._source.limits_of("a") == expected and all(
            one.extension_state.get(protection.SETTINGS_KEY, b"") == protection.encode(expected)
            and one.limits.max_msgs == (0 if expected.refuse_when_full else expected.max_msgs)
            for one in channels
        )


def run(*seeds: int) -> None:
    for seed in seeds:
        with Reconfiguration(seed, Profile()) as world:
            world.run()


@pytest.mark.parametrize("seed", SEEDS)
def test_the_configuration_of_the_running_nodes_takes_effect(seed: int) -> None:
    """B478."""
    try:
        run(seed)
    except ViolationError as violation:
        pytest.fail(f"seed {seed}: {violation}")


def test_a_leader_that_waits_for_a_failed_member_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node, "are_confirmed", lambda *digests, **_: limits.are_confirmed(*digests, was_reloaded=False))
    with pytest.raises(ViolationError, match="the configuration is not in effect"):
        run(*SEEDS)


def test_an_empty_queue_gets_its_record_when_the_feature_level_comes_into_effect() -> None:
    """B478."""
    with Reconfiguration(0, Profile()) as world:
        leader = world.begin("n1")
        world.process("n3").kill()
        world.wait(15.0)
        world.group.settings["limits"] = CONFIGURATIONS[0]
        world.reload(leader.host)
        client = Client(world, "me")
        world.do(client.connect())
        world.do(Subscription(client, world.record("a", Kind.PLAIN)).open())
        world.wait(3.0)
        channel = leader.store.state.channels["a"]
        assert not protection.recorded_fields(channel)
        world.form()
        world.until(lambda: protection.recorded_fields(channel), "the settings were not recorded")
