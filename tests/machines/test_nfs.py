"""Runs an FT group on NFS. `tools/soak nfs` covers further faults and NFS versions."""

import pytest

from tests.support.machines.nfs_faults import Episode, Fault, run_episode
from tests.support.machines.nfs_group import NfsGroup
from tests.support.machines.site import Site

pytestmark = pytest.mark.timeout(600)


@pytest.mark.spec("O462")
def test_former_active_server_cannot_damage_the_store(site: Site) -> None:
    """The active server of a fault-tolerant pair is disconnected from NFS until the standby has taken over.

    When the network returns, its kernel sends the writes that it had buffered.
    """
    group = NfsGroup(site, "4.1", compact_interval_s=300)
    run_episode(group, Episode((Fault.CABLE,), None))
    assert group.check_from_fresh_kernel() == []
