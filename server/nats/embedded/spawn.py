"""Starts nats-server so that it cannot outlive this process, even if this process is killed (O119).

On Windows, a job object kills its processes when its last handle is closed. On other systems, `launcher.py` provides
the guarantee.
"""

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from typing import Final

if sys.platform == "win32":
    import ctypes
    import subprocess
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

    async def spawn(program: Sequence[str], variables: Mapping[str, str]) -> tuple[asyncio.subprocess.Process, int]:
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
        process = await asyncio.create_subprocess_exec(
            *program,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={**os.environ, **variables},
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,  # Ctrl-C reaches only the parent (O119)
        )
        handle = kernel.OpenProcess(_SET_QUOTA_AND_TERMINATE, False, process.pid)
        kernel.AssignProcessToJobObject(wintypes.HANDLE(job), wintypes.HANDLE(handle))
        kernel.CloseHandle(wintypes.HANDLE(handle))
        return process, int(job)

    def release(guard_handle: int) -> None:
        ctypes.WinDLL("kernel32").CloseHandle(wintypes.HANDLE(guard_handle))

else:
    from pathlib import Path

    _LAUNCHER: Final = Path(__file__).with_name("launcher.py")
    """The script that starts nats-server. It is not imported, because loading its ctypes would slow down startup."""

    async def spawn(program: Sequence[str], variables: Mapping[str, str]) -> tuple[asyncio.subprocess.Process, int]:
        """Start `program` with the extra environment `variables`, and with stdout and stderr in one pipe.

        Return the process, and a descriptor whose closing kills it. Close the descriptor with `release` after the exit.
        """
        read_end, write_end = os.pipe()
        try:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-I", "-S", str(_LAUNCHER), str(os.getpid()), str(read_end)),
                *program,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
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
