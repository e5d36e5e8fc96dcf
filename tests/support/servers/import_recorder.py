"""Runs a server that logs each module that it imports once it is ready."""

import sys

from tests.support.servers.server_process import ServerProcess

RECORDING = """
import asyncio, logging, signal, sys, threading
from server.cli.main import main
from server.node import launch

class Recorder:
    @staticmethod
    def find_spec(name, path, target=None):
        where = "on the loop" if threading.current_thread() is threading.main_thread() else "in a thread"
        sys.stderr.write(f"late import {where}: {name}\\n")

def log_a_bug():
    try:
        Recorder.find_spek
    except AttributeError:
        logging.getLogger("server").exception("a bug")

def run(options, read_config, selector, on_ready, *others, run=launch.run, **named):
    def record():
        on_ready()
        sys.meta_path.insert(0, Recorder)
        asyncio.get_running_loop().add_signal_handler(signal.SIGWINCH, log_a_bug)
        sys.stderr.write("recording imports\\n")
    return run(options, read_config, selector, record, *others, **named)

launch.run = run
sys.exit(main(sys.argv[1:]))
"""
"""Runs the server, prints what it imports once it is ready, and logs an error with a traceback at SIGWINCH."""

COMMAND = (sys.executable, "-c", RECORDING)
"""A new interpreter, because the tests' forked servers inherit all modules."""

IS_RECORDING = "recording imports"


def late_imports(server: ServerProcess, where: str = "") -> list[str]:
    assert IS_RECORDING in server.log
    return [line for line in server.log.splitlines() if f"late import {where}" in line]
