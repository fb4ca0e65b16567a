"""Entry point of the command `outlive`: one line per error, an exit code that says which kind, and no traceback.

`outlive sidecar --config FILE` is dispatched here before the rest of the command line is loaded: a sidecar runs for
months beside every replica and needs none of it.
"""

import contextlib
import gc
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from outlive.errors import DISK_FAULTS, Misuse, OutliveError, StorageBroken


def main() -> None:
    """Run the command line and exit."""
    arguments = sys.argv[1:]
    own = arguments[: arguments.index("--")] if "--" in arguments else arguments
    debug = "--debug" in own
    try:
        if not __debug__:
            raise Misuse("python -O leaves out the checks that keep replicas equal", "run outlive without it")
        code = _dispatch(arguments)
        print(end="", flush=True)  # at the exit, its error could no longer be told in one line; stdout may be None
    except OutliveError as error:
        if debug:
            raise
        code = _tell(error)
    except KeyboardInterrupt:
        code = 130
    except BrokenPipeError:
        _drop_output()  # its reader went away, as `head` does
        code = 1
    except OSError as error:
        if debug or (error.filename is None and error.errno not in DISK_FAULTS):
            raise
        code = _tell(_disk_fault(error))
    sys.exit(code)


def _disk_fault(error: OSError) -> StorageBroken:
    """A write to an open file fails without naming it."""
    if error.filename is not None:
        return StorageBroken(f"{error.strerror} - {error.filename}", "check that path and its disk")
    _drop_output()
    return StorageBroken(str(error.strerror), "check the disks of the data directory and of this command's output")


def _drop_output() -> None:
    """Keep the interpreter from failing once more, when it flushes at its exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _dispatch(arguments: list[str]) -> int:
    match arguments:
        case ["sidecar", "--config", file, *flags] if flags in ([], ["--has-run"]):
            with _loading():
                _load_structlog_without_rich()
                from outlive.ops.sidecar import main as be_sidecar

            return be_sidecar(Path(file), has_run=bool(flags))
        case _:
            with _loading():
                from outlive.ops.commands import run_command

            return run_command(arguments)


@contextlib.contextmanager
def _loading() -> Iterator[None]:
    """Keep the garbage collector away from what is imported. It would look at all of it many times, and at the exit."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _load_structlog_without_rich() -> None:
    """A sidecar logs JSON. structlog would import rich for its console, and that takes a quarter of all imports."""
    sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        import structlog  # noqa: F401
    finally:
        del sys.modules["rich"]


def _tell(error: OutliveError) -> int:
    for line in str(error).splitlines():
        print(f"error: {line}", file=sys.stderr)
    return error.exit_code
