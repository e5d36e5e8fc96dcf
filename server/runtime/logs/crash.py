"""Reports a fatal signal, such as SIGSEGV, in the log (O199).

No Python code can run after such a signal, so `faulthandler` writes the report, as plain text and to one descriptor. A
file store needs the report in its crash file (O931). `faulthandler` then calls the signal's previous handler, which
`_crash.c` provides to copy the file to the log. Without the C modules, that report is logged only by the next start.
"""

import faulthandler
from contextlib import suppress
from typing import Final

from store.compiled import IS_COMPILED

NO_FILE: Final = -1


def report_crashes(log: int, crash_file: int = NO_FILE) -> None:
    """Send the report of a crash to these descriptors, which must stay open until the next call.

    `crash_file` must be readable too.
    """
    faulthandler.disable()
    if IS_COMPILED:
        with suppress(ImportError):  # a checkout that was compiled before this module existed
            from server.runtime.logs._crash import copy_on_crash  # noqa: PLC0415  may not be built

            copy_on_crash(crash_file, log)
    faulthandler.enable(log if crash_file == NO_FILE else crash_file, all_threads=False)
