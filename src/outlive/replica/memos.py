"""Memos: small files in which a sidecar tells the next one what it has found out.

A full disk or a damaged file is a warning here, and the sidecar goes on. A file that has to reach the disk before
something else happens is no memo (see `wrong_mark`).
"""

from pathlib import Path

import msgspec
import structlog

from outlive.durable import replace_file

log = structlog.get_logger(room="replica")


def read_memo[T](file: Path, kind: type[T]) -> T | None:
    """Return what the file holds; None if it is missing or can't be read."""
    try:
        return read_memo_or_raise(file, kind)
    except OSError as error:
        log.warning("can't be read", file=str(file), why=str(error))
        return None


def read_memo_or_raise[T](file: Path, kind: type[T]) -> T | None:
    """As `read_memo`, but raise OSError if the disk fails: the file may be sound."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (UnicodeDecodeError, msgspec.MsgspecError) as error:
        log.warning("can't be read", file=str(file), why=str(error))
        return None


def write_memo(file: Path, value: object, *, fsync: bool = True) -> None:
    """Store a value. Without `fsync` that is quick, but a kill may leave the file empty."""
    write = replace_file if fsync else Path.write_bytes
    try:
        write(file, msgspec.json.encode(value))
    except OSError as error:
        log.warning("can't be kept", file=str(file), why=error.strerror)


def remove_memo(file: Path) -> None:
    """Remove the file, if it is there."""
    try:
        file.unlink(missing_ok=True)
    except OSError as error:
        log.warning("can't be removed", file=str(file), why=error.strerror)
