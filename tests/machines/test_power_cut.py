"""The machines of a cluster lose their page caches, which `kill -9` would leave intact."""

import pytest

from tests.support.checkers.history import check
from tests.support.machines.guest import DISK, TIMEOUT_S, Guest, GuestProcess
from tests.support.machines.site import Site
from tests.support.machines.traffic import Traffic
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import READY_TEXT
from tests.support.servers.three_nodes import PATIENT

pytestmark = pytest.mark.timeout(600)

CHANNEL = "orders"


def start_cluster(site: Site, guests: list[Guest]) -> list[GuestProcess]:
    options = ["-sc", "/run/stan.conf", "-dir", f"{DISK}/store", "-clustered", "-cluster_log_path", f"{DISK}/log"]
    options += ["-cluster_peers", ",".join(guest.name for guest in guests)]
    nodes = []
    for guest in guests:
        guest.wait_booted()
        guest.run(f"echo 'streaming {{ {PATIENT} }}' >/run/stan.conf")
        nodes.append(site.spawn_server(guest, *options, "-cluster_node_id", guest.name))
    wait_until(lambda: any(node.has_logged(READY_TEXT) for node in nodes), "a leader", *nodes, timeout_s=TIMEOUT_S)
    return nodes


@pytest.mark.spec("R1")
def test_power_cut_on_all_machines_loses_no_acknowledged_message(site: Site) -> None:
    guests = site.add(3)
    nodes = start_cluster(site, guests)
    traffic = Traffic(site, [CHANNEL])
    wait_until(lambda: traffic.acknowledged >= 300, "messages are acknowledged", *nodes, timeout_s=TIMEOUT_S)
    for guest in guests:
        guest.suspend()  # stops them at nearly the same moment, whereas `power_off` waits for each
    for guest in guests:
        guest.power_off()
        guest.power_on()
    traffic.stop()
    start_cluster(site, guests)
    assert check(traffic.history, {CHANNEL: traffic.read(CHANNEL)}) == []
