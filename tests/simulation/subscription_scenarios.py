"""Scripted scenarios in which a partitioned server and a client disagree about whether a subscription exists."""

from collections.abc import Callable

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import Kind

from .client import PING_S, SUBJECTS, Client, Subscription
from .group import Group
from .scenarios import Scenario, scenario
from .violation import ViolationError


class _Subscriber(Client):
    """A client that records whether a ping has failed."""

    is_told = False

    def _lost(self, error: str) -> None:
        self.is_told = True

    def subscribe(self) -> None:
        """Subscribe to a channel of the first cluster group."""
        self.recording = self.world.record("a", Kind.PLAIN)
        self.recording.is_abandoned = True
        if not self.world.do(Subscription(self, self.recording).open()):
            raise ViolationError("O786", f"the subscription of {self.name} was refused")


def _connected(world: Scenario, name: str) -> _Subscriber:
    client = _Subscriber(world, name)
    world.do(client.connect())
    return client


def _expect(world: Scenario, *, told: _Subscriber, served: _Subscriber) -> None:
    world.wait(PING_S + 2.0)
    served.publish("a")
    world.wait(1.0)
    if not told.is_told:
        raise ViolationError("O786", f"the pings of {told.name} succeed, and it has received {told.recording.seen}")
    if served.is_told or not served.recording.seen:
        raise ViolationError("O786", f"{served.name} has lost nothing, but is not served")


def _expect_served(world: Scenario, client: _Subscriber) -> None:
    client.publish("a")
    world.wait(PING_S + 2.0)
    if client.is_told or not client.recording.seen:
        raise ViolationError("O794", "the client is not served")


def _missed_by_the_first_group(world: Scenario, name: str) -> _Subscriber:
    heal = world.network.cut([("c0", "eu1")])
    client = _connected(world, name)
    heal()
    return client


def _subscription_of_a_replaced_connection(world: Scenario) -> tuple[_Subscriber, _Subscriber]:
    """Make a cluster group attach a subscription to a client's previous connection. Return that client and a busy one.

    The first cluster group misses the reconnect, and cannot reach the other when the client subscribes.
    """
    world.form()
    client, busy = _connected(world, "me"), _connected(world, "busy")
    world.network.subscribe(busy, 0, "_INBOX.me.>")  # a wildcard subscriber suppresses "no responders"
    world.wait(0.1)
    heal = world.network.cut([("c0", "eu1")])
    world.do(client.close())
    world.do(client.connect())
    world.wait(1.0)
    heal()
    heal = world.part("eu1", ["us1"])
    client.subscribe()
    world.time.later(0.0001, setattr, busy, "is_blocked", True)
    world.time.later(0.8, busy.unblock)
    busy.subscribe()
    heal()
    return client, busy


@scenario(node_counts=(1, 1), weather="rough")
def lookup_after_a_misplaced_subscription(world: Scenario) -> None:
    """A subscription was attached to a client's previous connection. The client's next ping must fail (O786)."""
    client, busy = _subscription_of_a_replaced_connection(world)
    _expect(world, told=client, served=busy)


@scenario(node_counts=(1, 1), weather="rough")
def move_after_a_misplaced_subscription(world: Scenario) -> None:
    """A client's subscription is on its previous connection, which a channel move replaces.

    Its ping must fail (O786).
    """
    client, busy = _subscription_of_a_replaced_connection(world)
    busy.publish("b")
    world.wait(0.1)
    world.do(busy.command("change.channels.move", channel="b", to="eu"))
    _expect(world, told=client, served=busy)


def _change_leader_before_the_ping(world: Scenario, client: Client) -> None:
    client.is_blocked = True
    world.serving().kill()
    world.form()
    client.unblock()


@scenario(node_counts=(1, 1), weather="rough")
def leader_change_after_a_misplaced_subscription(world: Scenario) -> None:
    """A client's subscription is on its previous connection. Its ping must fail, even on a new leader (O786)."""
    client, busy = _subscription_of_a_replaced_connection(world)
    _change_leader_before_the_ping(world, client)
    _expect(world, told=client, served=busy)


@scenario(node_counts=(1, 1), weather="rough")
def leader_change_after_a_move_has_replaced_a_connection(world: Scenario) -> None:
    """A channel move replaces the connection that has a client's subscription.

    A new leader must fail its ping (O786).
    """
    client, busy = _subscription_of_a_replaced_connection(world)
    busy.publish("b")
    world.wait(0.1)
    world.do(busy.command("change.channels.move", channel="b", to="eu"))
    world.until(lambda: world.counts["moves"], "the channel did not move")
    _change_leader_before_the_ping(world, client)
    _expect(world, told=client, served=busy)


@scenario(node_counts=(1, 1), weather="rough")
def leader_change_after_a_busy_subscriber_has_answered(world: Scenario) -> None:
    """A busy subscriber answers a heartbeat late, and reconnects during a leader change. It must be served (O794)."""
    world.form()
    client = _connected(world, "me")
    world.wait(1.5)
    world.time.later(0.0001, setattr, client, "is_blocked", True)
    world.time.later(0.8, client.unblock)
    client.subscribe()
    world.wait(0.1)
    world.serving().kill()
    world.do(client.close())
    world.do(client.connect())
    world.form()
    client.subscribe()
    _expect_served(world, client)


@scenario(node_counts=(1, 1), weather="rough")
def closed_for_missed_heartbeats_by_one_group(world: Scenario) -> None:
    """One cluster group drops a client for missed heartbeats.

    It must not register it again from the other group (O790).
    """
    world.form()
    client, leader = _connected(world, "me"), world.serving()
    client.subscribe()
    heal = world.network.cut([("c0", "eu1")])
    leader.loop.call_soon(leader._stages.router.leadership.components.clients.time_out, "me")
    world.wait(1.0)
    heal()
    (later := _connected(world, "later")).subscribe()
    _expect(world, told=client, served=later)


def _restore_while_the_other_group_is_down(world: Scenario) -> _Subscriber:
    """Return a subscriber that only the second cluster group knows afterwards, and that has not pinged yet."""
    world.form()
    restore, other = world.back_up(world.group), world.groups[1]
    (client := _connected(world, "me")).subscribe()
    client.publish("b")
    world.wait(0.2)
    client.is_blocked = True
    other.leader().kill()
    restore()
    world.form()
    return client


@scenario(node_counts=(1, 1), weather="rough")
def lookup_after_a_restore(world: Scenario) -> None:
    """After a cluster group is restored, pings fail for older connections and succeed for newer ones (O786)."""
    client = _restore_while_the_other_group_is_down(world)
    client.unblock()
    (later := _missed_by_the_first_group(world, "later")).subscribe()
    _expect(world, told=client, served=later)


@scenario(node_counts=(1, 1), weather="rough")
def move_after_a_restore(world: Scenario) -> None:
    """A channel move registers a connection in a cluster group that was restored since.

    Its ping must still fail (O786).
    """
    client = _restore_while_the_other_group_is_down(world)
    (later := _connected(world, "later")).subscribe()
    world.do(later.command("change.channels.move", channel="b", to="eu"))
    world.until(lambda: world.counts["moves"], "the channel did not move")
    client.unblock()
    _expect(world, told=client, served=later)


@scenario(node_counts=(1, 1), weather="rough")
def group_without_its_data(world: Scenario) -> None:
    """A cluster group restarts with an empty disk. The pings of clients that connected before must fail (O785)."""
    world.form()
    (client := _connected(world, "me")).subscribe()
    world.serving().kill()
    world.groups[0] = Group(world, "eu", 1)
    world.form()
    (later := _connected(world, "later")).subscribe()
    _expect(world, told=client, served=later)


@scenario(node_counts=(1, 1), weather="rough")
def group_without_its_data_beside_a_new_leader(world: Scenario) -> None:
    """A cluster group loses its data while the other changes its leader. Only the earlier clients are closed (O785)."""
    world.form()
    (client := _connected(world, "me")).subscribe()
    client.is_blocked = True
    world.serving().kill()
    world.groups[1].leader().kill()
    world.groups[0] = Group(world, "eu", 1)
    world.form()
    client.unblock()
    (later := _connected(world, "later")).subscribe()
    world.groups[1].leader().kill()
    world.form()
    _expect(world, told=client, served=later)


@scenario(node_counts=(1, 1), weather="rough")
def new_group_beside_connected_clients(world: Scenario) -> None:
    """A cluster group that starts for the first time has lost nothing, so it must not close existing clients (O794)."""
    other = world.groups[1]
    other.start(other.hosts["us1"])
    world.settle(lambda: "" if other.is_converged() else "the cluster group did not start")
    client = _connected(world, "me")
    world.form()
    world.wait(PING_S + 2.0)
    client.subscribe()
    _expect_served(world, client)


def _restore_without_the_subscription(world: Scenario) -> None:
    """Restore a backup that has a connection but not its subscription, and assert that only that client is closed."""
    world.form()
    client = _connected(world, "me")
    restore = world.back_up(world.group)
    client.subscribe()
    restore()
    (later := _connected(world, "later")).subscribe()
    world.serving().stop()
    world.until(lambda: not any(one.process for one in world.hosts.values()), "the server did not stop")
    world.form()
    _expect(world, told=client, served=later)


@scenario(node_counts=(1, 1), weather="rough")
def restore_of_a_standalone_partition(world: Scenario) -> None:
    """A standalone server with partitioning closes the connections in its backup after a restore (O785)."""
    for group in world.groups:
        group.options_of = lambda host, of=group.options_of: of(host).model_copy(update={"cluster": None})
    _restore_without_the_subscription(world)


@scenario(node_counts=(1,), weather="rough")
def restore_without_partitioning(world: Scenario) -> None:
    """After a restore, the pings of the backup's connections fail (O788)."""
    _restore_without_the_subscription(world)


# ---- subscribe requests that time out


def _abandon(world: Scenario, client: Client, between: Callable[[], object]) -> None:
    """Send a queue subscribe request, call `between`, and close the subscription as stan.go does after a timeout."""
    inbox = f"_INBOX.ghost.{next(world.numbers)}"
    request = pb.SubscriptionRequest(
        clientID=client.name, subject="a", qGroup="q", inbox=inbox, maxInFlight=10, ackWaitInSecs=30
    )
    client.send(SUBJECTS.subscribe, f"{inbox}.reply", request.SerializeToString())
    between()
    close = pb.UnsubscribeRequest(clientID=client.name, subject="a", inbox=inbox)
    client.send(SUBJECTS.close_subscription, "", close.SerializeToString())


def _expect_no_ghost(world: Scenario) -> None:
    world.wait(6.0)
    world.form()
    if ghosts := [one.inbox for group in world.groups for one in group.leader().store.state.subscriptions.values()]:
        raise ViolationError("O787", f"the queue members {ghosts} remain")


def _client_with_a_channel(world: Scenario) -> Client:
    world.form()
    client = _connected(world, "me")
    client.publish("a")
    world.wait(1.5)
    return client


@scenario(node_counts=(1, 1), weather="rough")
def close_of_a_waiting_subscribe_request(world: Scenario) -> None:
    """A close that arrives while its subscribe request waits for a heartbeat must leave no subscription (O787)."""
    client = _client_with_a_channel(world)
    _abandon(world, client, lambda: None)
    _expect_no_ghost(world)


@scenario(node_counts=(1, 1), weather="rough")
def abandoned_subscriptions_during_a_move(world: Scenario) -> None:
    """Clients time out and close their subscribe requests at every step of a channel move. None may remain (O787)."""
    client = _client_with_a_channel(world)
    world.network.slow("eu1", "us1", 0.1)
    world.do(client.command("change.channels.move", channel="a", to="us"))
    for _ in range(30):
        _abandon(world, client, lambda: world.wait(0.04))
    _expect_no_ghost(world)


@scenario(node_counts=(3, 1), weather="rough")
def abandoned_subscription_after_a_failover(world: Scenario) -> None:
    """The leader crashes after committing a subscription.

    The next leader must accept a close that names its inbox (B100).
    """
    client = _client_with_a_channel(world)

    def fail_over() -> None:
        leader = world.serving()
        world.until(lambda: leader.store.state.subscriptions, "the subscription was not committed")
        leader.kill()
        world.until(lambda: world.leader() and world.leader().serves_clients, "nobody else leads")

    _abandon(world, client, fail_over)
    _expect_no_ghost(world)


def _abandon_without_the_donor(world: Scenario, is_due: Callable[[], object]) -> None:
    """Subscribe at the donor of a channel move, and send the close so that it reaches only the recipient."""
    client = _client_with_a_channel(world)

    def move() -> None:
        world.wait(0.1)
        world.do(client.command("change.channels.move", channel="a", to="us"))
        world.network.cut([("c0", "eu1")])
        world.network.slow("us1", "c0", 3.0)  # the close precedes the client's answer to the recipient's heartbeat
        world.until(is_due, "the channel did not move")

    _abandon(world, client, move)
    _expect_no_ghost(world)


@scenario(node_counts=(1, 1), weather="rough")
def unforwarded_close_before_the_adoption(world: Scenario) -> None:
    """During a channel move, a close reaches only the recipient, before the subscription does.

    It must take effect (O787).
    """
    _abandon_without_the_donor(world, lambda: world.serving().store.state.homes)


@scenario(node_counts=(1, 1), weather="rough")
def unforwarded_close_after_the_adoption(world: Scenario) -> None:
    """A close that reaches only the recipient of a channel move, after the subscription, must take effect (O787)."""
    _abandon_without_the_donor(world, lambda: "a" not in world.serving().store.state.channels)
