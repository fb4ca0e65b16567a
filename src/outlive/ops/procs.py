"""Children that cannot outlive their parent, stand back behind all others, or never wait for the disk.

The kernel's parent-death signal (prctl(2), PR_SET_PDEATHSIG) is used rather than a heartbeat: it also works when the
parent got SIGKILL. It is bound to the parent's thread, so children are started from main threads only, and it is lost
when a set-user-id program is executed.
"""

import contextlib
import ctypes
import os
import signal
import struct
from typing import NamedTuple

_PR_SET_PDEATHSIG = 1
_MODEST = 5
"""A third of what an equal would get where all want the processor; with 19 a service would hardly start there."""
_libc = ctypes.CDLL(None, use_errno=True)


class _Calls(NamedTuple):
    """How a kernel calls its processor, and by which numbers it is called."""

    machine: int
    seccomp: int
    fsync: int
    fdatasync: int


_CALLS = {"x86_64": _Calls(0xC000003E, 317, 74, 75), "aarch64": _Calls(0xC00000B7, 277, 82, 83)}
_SET_FILTER, _WITHOUT_SLOWER_SPECULATION = 1, 4
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_MAKE_CALL, _SUCCEED = 0x7FFF0000, 0x00050000


class _Program(ctypes.Structure):
    """For seccomp(2): steps that judge each system call."""

    _fields_ = (("length", ctypes.c_ushort), ("steps", ctypes.c_char_p))

    @classmethod
    def of(cls, calls: _Calls) -> _Program:
        steps = (
            (_LOAD, 0, 0, 4),  # the processor, for its calls may have other numbers in another mode
            (_JUMP_IF_EQUAL, 0, 3, calls.machine),
            (_LOAD, 0, 0, 0),  # the number of the call
            (_JUMP_IF_EQUAL, 2, 0, calls.fsync),
            (_JUMP_IF_EQUAL, 1, 0, calls.fdatasync),
            (_RETURN, 0, 0, _MAKE_CALL),
            (_RETURN, 0, 0, _SUCCEED),
        )
        return cls(len(steps), b"".join(struct.pack("HBBI", *step) for step in steps))


def die_with_parent(number: signal.Signals, parent: int) -> None:
    """Have the kernel send `number` to this process when `parent`, which must be its parent, ends.

    Where the parent is gone already, the signal is sent at once. Safe between fork and exec. Raises OSError.
    """
    if _libc.prctl(_PR_SET_PDEATHSIG, int(number), 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
    if os.getppid() != parent:
        os.kill(os.getpid(), number)


def never_wait_for_disk() -> None:
    """Have `fsync` and `fdatasync` succeed at once, without doing anything, in this process and all that it starts.

    It is for those whose files are of no use after a power cut. Only root may, with CAP_SYS_ADMIN; for others the calls
    are made. (Anybody may who gives up set-user-id programs, but some services send their mails by one.) Safe between
    fork and exec.
    """
    calls = _CALLS.get(os.uname().machine)
    if calls is not None:
        program = _Program.of(calls)
        _libc.syscall(calls.seccomp, _SET_FILTER, _WITHOUT_SLOWER_SPECULATION, ctypes.byref(program))


def give_way() -> None:
    """Have this process, and all that it starts, wait for others that want the processor, and go first if memory ends.

    Safe between fork and exec, as is `weigh_session`.
    """
    os.nice(_MODEST)
    weigh_session()
    _prefer("/proc/self/oom_score_adj", 1000)


def weigh_session() -> None:
    """Have the niceness of this process count beyond its session.

    The kernel weighs sessions first, and each begins with a niceness of 0 (sched(7), "The autogroup feature").
    """
    _prefer("/proc/self/autogroup", os.nice(0))


def _prefer(file: str, value: int) -> None:
    with contextlib.suppress(OSError):  # not all kernels have it, and nothing depends on it
        descriptor = os.open(file, os.O_WRONLY)
        try:
            os.write(descriptor, b"%d" % value)
        finally:
            os.close(descriptor)
