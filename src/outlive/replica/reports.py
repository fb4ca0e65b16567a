"""What the reports about one command add up to, and the file with a replica's own. `rulings` says what they are for."""

from collections import Counter
from collections.abc import Collection
from pathlib import Path

import msgspec

from outlive.durable import replace_file, with_checksum, without_checksum
from outlive.errors import StorageBroken
from outlive.replica.answers import differing_part, listed, without_fields
from outlive.replica.notes import NEVER, Electorate, Report
from outlive.wire import UNDECODABLE


def may_be_answered(electorate: Electorate, reports: Collection[Report]) -> bool:
    """Say whether a majority may have given one answer: who made no report may have given any."""
    told = [report.answer for report in reports if report.replica in electorate.voters]
    if len({report.kind for report in reports if report.kind}) > 1:
        told = [*map(without_fields, told)]  # as `Agreement` counts them then
    most = max(Counter(answer for answer in told if answer != NEVER).values(), default=0)
    return most + len(electorate.voters) - len(told) >= electorate.majority


def differing_parts(reports: Collection[Report]) -> str:
    """Name the parts of the answers that are not the same in all reports."""
    told = [report.parts for report in reports if report.parts]
    names = dict.fromkeys(name for parts in told for name in parts)
    differing = [name for name in names if len({parts.get(name) for parts in told}) > 1]
    if not differing:  # copies that were far ahead have kept only the digests
        one, *_, other = sorted({report.answer for report in reports} - {NEVER})
        differing = ["status" if (part := differing_part(one, other, names)).startswith("status") else part]
    return "status" if "status" in differing else listed(differing)  # the rest follows, and may be of our own 502


def save_reports(file: Path, reports: Collection[Report]) -> None:
    """Have the disk hold these reports; blocks. Raises OSError."""
    replace_file(file, with_checksum(msgspec.msgpack.encode([*reports])))


def load_reports(file: Path) -> list[Report]:
    """Return what `save_reports` wrote. Raises StorageBroken."""
    try:
        return msgspec.msgpack.decode(without_checksum(file.read_bytes()), type=list[Report])
    except FileNotFoundError:
        return []
    except UNDECODABLE as error:
        raise StorageBroken(f"damaged: {error} - {file}", "let this replica rejoin as a new member") from error
