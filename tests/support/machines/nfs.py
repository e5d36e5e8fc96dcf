"""The Linux NFS server and client in guests.

As on a real machine, /var/lib/nfs is on the disk. A restarted server therefore lets its clients reclaim their locks,
and a restarted NFS 3 client tells the server to release the locks that it held.
"""

from typing import Final

from tests.support.cluster.namespaces import SUBNET
from tests.support.machines.guest import DISK, Guest

LEASE_S: Final = 10
"""The shortest lease and grace period that Linux accepts."""

EXPORTED: Final = f"{DISK}/exported"
"""The shared directory on the NFS server."""

SHARED: Final = "/run/shared"
"""The shared directory on a client."""

_STATE: Final = f"""
mkdir -p {DISK}/nfs/sm {DISK}/nfs/sm.bak {DISK}/nfs/nfsdcld /run/rpc_pipefs /run/rpcbind
mount --bind {DISK}/nfs /var/lib/nfs
"""

_STATUS_MONITOR: Final = """
rpcbind
rpc.statd --no-notify
"""


def export(guest: Guest, *, lease_s: int = LEASE_S) -> None:
    """Serve EXPORTED with NFS 3 and 4. Call this after each boot of the guest."""
    guest.run(f"""
        {_STATE}
        mkdir -p {EXPORTED}
        touch /var/lib/nfs/etab /var/lib/nfs/rmtab
        sync
        /run/modprobe nfsd
        mount -t nfsd nfsd /proc/fs/nfsd
        mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
        nfsdcld --pipefsdir /run/rpc_pipefs
        {_STATUS_MONITOR}
        exportfs -i -o rw,sync,no_root_squash,no_subtree_check,fsid=0 {SUBNET}.0/24:{EXPORTED}
        rpc.mountd
        rpc.nfsd --lease-time {lease_s} --grace-time {lease_s} 4
        sm-notify
    """)


def mount(guest: Guest, server: Guest, version: str = "4.1", options: str = "hard") -> None:
    """Mount the server's directory at SHARED. Call this after each boot of the guest."""
    daemons, path = (f"{_STATE}{_STATUS_MONITOR}sm-notify", EXPORTED) if version == "3" else ("", "/")
    guest.run(f"""
        {daemons}
        mkdir -p {SHARED}
        mount -t nfs -o vers={version},{options} {server.name}:{path} {SHARED}
    """)
