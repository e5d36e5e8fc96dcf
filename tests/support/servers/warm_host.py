"""The fork server of `warm_python`. It runs a preload module, forks per request, and reports PIDs and statuses."""

import atexit
import contextlib
import fcntl
import gc
import io
import json
import os
import runpy
import select
import signal
import socket
import sys
import termios
import threading
import time
from collections.abc import Sequence
from typing import Final, NoReturn

from tests.support.cluster.namespaces import enter_namespace

DESCRIPTORS_END: Final = 1 << 16
"""An upper bound for open file descriptors."""


def serve(number: int) -> tuple[str, list[str]]:
    """Fork for each request on the socket. Only the children return, with the module and its arguments.

    When no more requests can arrive, the host exits together with all processes that it started.
    """
    requests = socket.socket(fileno=number)
    exits, wakeup = os.pipe()
    os.set_blocking(wakeup, False)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    poller = select.poll()
    poller.register(number, select.POLLIN)
    poller.register(exits, select.POLLIN)
    living: dict[int, int] = {}  # the status pipe of each child, by PID
    while True:
        for ready, _ in poller.poll():
            if ready == exits:
                os.read(exits, 4096)
                report_exits(living)
                continue
            _, descriptors, _, _ = socket.recv_fds(requests, 1, 5)
            if not descriptors:
                for pid in living:
                    os.kill(pid, signal.SIGKILL)
                sys.exit()
            with os.fdopen(descriptors.pop(), "rb") as pipe:
                request = pipe.readline()
            pid = os.fork()
            if pid == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                requests.detach()
                return become(json.loads(request), descriptors)
            *streams, living[pid] = descriptors
            for descriptor in streams:
                os.close(descriptor)
            tell(living[pid], pid)


def report_exits(living: dict[int, int]) -> None:
    """Send the status of each child that has exited, and remove the child from `living`."""
    for pid in list(living):
        exited, status = os.waitpid(pid, os.WNOHANG)
        if exited:
            tell(living[pid], os.waitstatus_to_exitcode(status))
            os.close(living.pop(pid))


def tell(answers: int, value: int) -> None:
    """Write a number as one line to the requester's pipe, which may be closed already."""
    with contextlib.suppress(BrokenPipeError):
        os.write(answers, b"%d\n" % value)


def become(request: dict, descriptors: Sequence[int]) -> tuple[str, list[str]]:
    """Set up a child's standard streams and environment, and close all other descriptors."""
    for number in range(3):
        os.dup2(descriptors[number], number)
    os.closerange(3, DESCRIPTORS_END)
    sys.stdin, sys.stdout, sys.stderr = open(0, closefd=False), stream(1, sys.stdout), stream(2, sys.stderr)  # noqa: SIM115
    if os.isatty(0):
        os.setsid()
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        # SIGINT is ignored, as in a script's background job, so a command that handles Ctrl-C must install a handler.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
    if request["namespace"]:
        enter_namespace(request["namespace"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    return request["module"], request["words"]


def stream(number: int, before: io.TextIOWrapper) -> io.TextIOWrapper:
    """Create a replacement for the stream `before`, which still assumes that it writes to a file."""
    is_raw = isinstance(before.buffer, io.FileIO)
    return io.TextIOWrapper(
        open(number, "wb", buffering=0 if is_raw else -1, closefd=False),
        encoding=before.encoding,
        errors=before.errors,
        line_buffering=before.line_buffering or os.isatty(number),
        write_through=before.write_through,
    )


def leave(status: int) -> NoReturn:
    """Exit as an interpreter does, but leave the memory for the kernel to free, because it is shared copy-on-write."""
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


if __name__ == "__main__":
    gc.disable()
    runpy.run_module(sys.argv[2])
    gc.freeze()  # the forks share it
    gc.enable()
    module, sys.argv[1:] = serve(int(sys.argv[1]))
    try:
        if module.endswith(".py"):
            runpy.run_path(module, run_name="__main__")
        else:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if isinstance(end.code, int):
            leave(end.code)
        raise
    leave(0)
