"""Scripted scenarios in which a client restarts while a cluster group still holds its requests (O1095)."""

from server.protocol import stan_pb2 as pb

from .client import SUBJECTS, Client
from .scenarios import Scenario, scenario
from .violation import ViolationError


def _subscribe_in_vain(world: Scenario, client: Client) -> None:
    """Send a subscribe request, and stop waiting for it. Unlike stan.go, most client libraries do not withdraw it."""
    inbox = f"_INBOX.unread.{next(world.numbers)}"
    request = pb.SubscriptionRequest(
        clientID=client.name, subject="a", qGroup="workers", inbox=inbox, maxInFlight=10, ackWaitInSecs=30
    )
    client.send(SUBJECTS.subscribe, f"{inbox}.reply", request.SerializeToString())
    world.wait(0.05)


def _expect_nothing_inherited(world: Scenario, client: Client) -> None:
    for group in world.groups:
        registered = group.leader().store.state.clients.get(client.name)
        if registered is None or not client.is_connected:
            raise ViolationError("O1095", f"{group.name} has closed the new connection")
        if registered.subscription_ids:
            raise ViolationError("O1095", f"in {group.name}, the new connection has a subscription of an earlier one")


def _restart_during_a_stall(world: Scenario, name: str, restarts: int) -> None:
    client = Client(world, name)
    world.serving().loop.pause(2.0)
    # The leader will first read the socket that has had data the longest. This makes it the one for clients.
    client.send(SUBJECTS.ping, "", b"")
    for _ in range(restarts):
        world.do(client.connect())
        _subscribe_in_vain(world, client)
        client.crash()
    world.do(client.connect())
    world.wait(4.0)
    _expect_nothing_inherited(world, client)


@scenario(node_counts=(1, 1), weather="rough")
def client_crashes_while_its_group_stalls(world: Scenario) -> None:
    """The other cluster group answers the connects, so the stalled one reads several connections' requests at once."""
    world.form()
    for restarts in (1, 2):
        _restart_during_a_stall(world, f"worker{restarts}", restarts)


@scenario(node_counts=(1, 1), weather="rough")
def client_crashes_while_a_move_awaits_its_marker(world: Scenario) -> None:
    """The recipient buffers a subscribe request until the donor has forwarded the client's marker, which is late."""
    world.form()
    client = Client(world, "worker")
    recipient = world.groups[1].leader().store.state
    world.do(client.connect())
    client.publish("a")
    world.wait(0.2)
    silent = Client(world, "silent")  # the move lasts until every client has answered
    world.do(silent.connect())
    client.is_blocked = silent.is_blocked = True
    world.do(Client(world, "operator").command("change.channels.move", channel="a", to="us"))
    world.until(lambda: recipient.homes, "the channel did not move")
    world.wait(0.1)

    world.serving().loop.pause(1.0)
    client.unblock()
    world.wait(0.01)
    _subscribe_in_vain(world, client)
    client.crash()
    world.do(client.connect())
    world.wait(4.0)
    _expect_nothing_inherited(world, client)
