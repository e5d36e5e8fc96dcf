"""Starts nats-server so that it cannot outlive this process, even if this process is killed (O119).

On Windows, a job object kills its processes when its last handle is closed. On other systems, `launcher.py` provides
the guarantee.
"""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Final

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import time
    from ctypes import wintypes

    _KILL_ON_CLOSE: Final = 0x2000
    """The Windows flag JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE."""
    _EXTENDED_LIMITS: Final = 9
    """The Windows information class JobObjectExtendedLimitInformation."""
    _SET_QUOTA_AND_TERMINATE: Final = 0x0101

    class _Limits(ctypes.Structure):
        """The Windows structure JOBOBJECT_EXTENDED_LIMIT_INFORMATION. Only the flags are used."""

        _fields_ = (
            ("times", ctypes.c_int64 * 2),
            ("flags", wintypes.DWORD),
            ("rest", ctypes.c_byte * (144 - 20)),
        )

    def spawn(program: Sequence[str], variables: Mapping[str, str]) -> tuple[subprocess.Popen[bytes], int]:
        """Start `program` with the extra environment `variables`, and with stdout and stderr in one pipe.

        Return the process, and a job handle whose closing kills it. Close the handle with `release` after the exit.
        """
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        kernel.CreateJobObjectW.restype = kernel.OpenProcess.restype = wintypes.HANDLE
        job = kernel.CreateJobObjectW(None, None)
        limits = _Limits(flags=_KILL_ON_CLOSE)
        kernel.SetInformationJobObject(
            wintypes.HANDLE(job), _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits)
        )
        process = subprocess.Popen(  # noqa: S603  the operator chose the program
            program,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
            env={**os.environ, **variables},
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,  # Ctrl-C reaches only the parent (O119)
        )
        handle = kernel.OpenProcess(_SET_QUOTA_AND_TERMINATE, False, process.pid)
        kernel.AssignProcessToJobObject(wintypes.HANDLE(job), wintypes.HANDLE(handle))
        kernel.CloseHandle(wintypes.HANDLE(handle))
        return process, int(job)

    def release(guard_handle: int) -> None:
        ctypes.WinDLL("kernel32").CloseHandle(wintypes.HANDLE(guard_handle))

    def wait_readable(pipe: int, timeout_s: float) -> bool:
        """Return whether `pipe` has data or is closed within `timeout_s`. Windows can only poll an anonymous pipe."""
        kernel = ctypes.WinDLL("kernel32")
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(pipe))
        available = wintypes.DWORD()
        deadline_s = time.monotonic() + timeout_s
        while kernel.PeekNamedPipe(handle, None, 0, None, ctypes.byref(available), None) and not available.value:
            if time.monotonic() >= deadline_s:
                return False
            time.sleep(0.001)
        return True

else:
    import select
    from pathlib import Path

    _LAUNCHER: Final = Path(__file__).with_name("launcher.py")
    """The script that starts nats-server. It is not imported, because loading its ctypes would slow down startup."""

    def spawn(program: Sequence[str], variables: Mapping[str, str]) -> tuple[subprocess.Popen[bytes], int]:
        """Start `program` with the extra environment `variables`, and with stdout and stderr in one pipe.

        Return the process, and a descriptor whose closing kills it. Close the descriptor with `release` after the exit.
        """
        read_end, write_end = os.pipe()
        try:
            process = subprocess.Popen(  # noqa: S603  the operator chose the program
                [sys.executable, "-I", "-S", str(_LAUNCHER), str(os.getpid()), str(read_end), *program],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                bufsize=0,
                env={**os.environ, **variables},
                pass_fds=(read_end,),
                start_new_session=True,  # Ctrl-C in the terminal reaches only the parent (O119)
            )
        except BaseException:
            os.close(write_end)
            raise
        finally:
            os.close(read_end)
        return process, write_end

    def release(guard_handle: int) -> None:
        os.close(guard_handle)

    def wait_readable(pipe: int, timeout_s: float) -> bool:
        """Return whether `pipe` has data or is closed within `timeout_s`."""
        poller = select.poll()  # `select` fails for descriptors above 1023, and a parent may pass on that many
        poller.register(pipe, select.POLLIN)
        return bool(poller.poll(timeout_s * 1000))
