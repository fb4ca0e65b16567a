"""Where two states of a service differ, and what is the likely cause.

A state is compared as what it is: a directory file by file, an SQLite database row by row, JSON value by value. For
equal states need not be equal bytes: a database is laid out by its history, and an object has no order. What is none of
these is compared by its bytes.

Databases are opened, and whole documents held in memory: this is work for a process of its own. Clients may have made
any of it, so nothing in a state may end a comparison, keep it busy for long, or have it touch a file elsewhere.
"""

import filecmp
import fnmatch
import glob
import hashlib
import itertools
import json
import operator
import os
import re
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from decimal import MAX_EMAX, MIN_EMIN, Context, Decimal
from pathlib import Path
from typing import Any, Literal

import msgspec

from outlive import limits
from outlive.durable import attributes, real_path, walk
from outlive.errors import encodable
from outlive.paths import exists, is_dir, is_file, is_symlink, name_in
from outlive.replica.directory_driver import DirectoryDriver
from outlive.storage.snapshot_file import Snapshot

WHOLE = "the state"
ORDER = "the order of its items"
CHANCE, CLOCK, IDS, DAMAGE = "chance", "the clock", "random ids", "a damaged file"
OTHERS_NAMED_MAX = 4
"""So many further places are named that are unlike the first and each other."""

_ID = re.compile(
    r"[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}|[0-9a-f]{16,}|(?=\D*\d)[\w-]{16,}", re.ASCII | re.IGNORECASE
)
_LIKENESSES: list[tuple[Callable[[list[str]], object], int]] = [
    (lambda path: (*path[:-2], None, path[-1]), OTHERS_NAMED_MAX),  # /seats/*/paid
    (lambda path: (*path[:-2][:2], len(path), path[-1]), OTHERS_NAMED_MAX),  # /users/*/*/*/n
    (lambda path: (*path[:-1], None if path[-1].isdigit() or _ID.fullmatch(path[-1]) else path[-1]), 1),  # /items/7
    (lambda path: (*path[:-1], None), 20),  # /sessions/*
]
"""For the last four rows in `_kinds`: what paths share, and how many of them are still named one by one."""
_Known = dict[int, tuple[str, str]]
"""What `_fingerprints` has returned, by the id of a list or object. Without it, each depth would do all below again."""

_SQLITE = b"SQLite format 3\0"
_JOURNAL_MAGIC = bytes.fromhex("d9d505f920a163d7")
_STORED_COLUMNS = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden != 2"
"""A virtual column is computed from the others, which may take any time."""
_COMPUTED_PARTS = """
    SELECT 1 FROM pragma_table_xinfo(:table) WHERE hidden = 2 UNION ALL
    SELECT 1 FROM pragma_index_list(:table) AS one, pragma_index_xinfo(one.name) WHERE partial OR cid = -2
"""
"""Virtual columns, and indexes with a condition or on an expression. An integrity check would compute them all."""
_OWN_COLLATIONS = """
    SELECT DISTINCT coll FROM pragma_index_list(?) AS one, pragma_index_xinfo(one.name)
    WHERE upper(coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')
"""
"""Those of a table's indexes that only the service has."""
_READ_AS_NUMBER = re.compile(r"[-+]?[0-9]")
"""The integrity check takes such a name for a number of errors, and checks all tables."""
_CHECKED_SCHEMA_MAX = 1000
"""Tables, indexes and the like. The check of one table looks at all of them."""
_SCHEMA = """
    SELECT type, name, sql FROM sqlite_master UNION
    SELECT 'pragma', 'user_version', * FROM pragma_user_version UNION
    SELECT 'pragma', 'application_id', * FROM pragma_application_id
"""
_BESIDE_SQLITE = ("-wal", "-shm", "-journal")
"""Files that belong to the database of the same name, which is read together with them."""
_TIME = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d.*)?|\d\d:\d\d:\d\d.*", re.ASCII)
_NUMBERED = re.compile(r"(?:(?<=/)|(?<=, row ))\d+(?=/|, column|, the order|, its answer)", re.ASCII)
_ONE_SIDED = "which only one has"
_WEIGHED_MAX = 100_000
_GRAVEST_FIRST = ("one", "", "other")
"""Values of `only_in`: lost, changed, added."""
_IN_BYTES = "in the "
_UNITS = (1, 10**3, 10**6, 10**9)
"""In which the time since the epoch is told, of a second."""
_YEAR_SECONDS = 365 * 86_400
_STRING_OR_BRACKET = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[][{}]', re.DOTALL)
_DEPTH_STEPS = {"[": 1, "{": 1, "]": -1, "}": -1}
_DEPTH_MAX = 100
_DIGITS_MAX = 300
_NO_BOOLEANS = {0: "\0number 0", 1: "\0number 1"}
"""As `_as_text` has them. As numbers they would equal false and true."""
_EXPONENT_CHARACTERS_MAX = 8
_PLACE_END_CHARACTERS = 250
"""Of a longer key or place only so much of both ends is kept. It gets into /status, and clients choose the keys."""
_MATCHED_END_CHARACTERS = 2500
"""The same for what patterns are matched with. It has room for nine keys of any length."""
_BETWEEN_WORDS = re.compile(rb"[\s\"',;=<>{}\[\]]+")


class Difference(msgspec.Struct, frozen=True):
    """One place in which states differ."""

    where: str
    """A path in JSON (RFC 6901), a file, a table of a database, or the whole state."""
    at: str
    """Closer, where that can be said: a row, a byte."""
    cause: str
    only_in: Literal["", "one", "other"] = ""
    """Which of the two states has this place, or some of its items or rows, if not both."""
    sample: bytes = b""
    """The head of the sample read that shows it, if one does. That may hold secrets, so it is never printed."""

    @property
    def is_one_sided(self) -> bool:
        """Whether the whole place is missing in a state."""
        return self.at == _ONE_SIDED

    @property
    def is_in_bytes(self) -> bool:
        """Whether the format is not understood, so that even another order counts."""
        return self.at.startswith(_IN_BYTES)

    @property
    def pattern(self) -> str:
        """What an operator may ignore so as to leave out this place, and its like in other items or rows."""
        named = self.where if self.is_in_bytes else str(self)
        return _NUMBERED.sub("*", glob.escape(named))

    def is_within(self, pattern: str) -> bool:
        """Say whether a pattern names this place, or one that holds it."""
        return any(fnmatch.fnmatchcase(str(self), pattern + more) for more in ("", "/*", ", *"))

    def __str__(self) -> str:
        return f"{self.where}, {self.at}" if self.at else self.where


def differences(one: Snapshot, other: Snapshot, room: Path, ignored: Sequence[str]) -> Iterator[Difference]:
    """Yield where the service's states in two snapshots differ, but for places that a pattern in `ignored` names.

    `room` is an empty directory to work in.
    """
    if one.manifest.service == other.manifest.service:
        return
    filecmp.clear_cache()  # it goes by path, size and time, and a room may be used again
    places = room.resolve() / "one", room.resolve() / "other"
    for snapshot, place in zip((one, other), places, strict=True):
        if snapshot.manifest.driver == DirectoryDriver.name:
            driver = DirectoryDriver(place, start_seconds=limits.CAPTURE_SECONDS_MAX)  # no restore that is on trial
            driver.restore(snapshot.service_size, snapshot.service())
        else:
            with place.open("wb") as file:
                file.writelines(snapshot.service())
    found = _of_directories(*places, ignored) if is_dir(places[0]) else _of_files("", *places, ignored)
    yield from (_shown(place) for place in found if not _is_ignored(place, ignored))


def _shown(place: Difference, end: int = _PLACE_END_CHARACTERS) -> Difference:
    return msgspec.structs.replace(place, where=encodable(_shortened(place.where, end)))


def _shortened(text: str, end: int = _PLACE_END_CHARACTERS) -> str:
    return text if len(text) <= 2 * end else f"{text[:end]}...{text[-end:]}"


def _is_ignored(place: Difference, ignored: Sequence[str]) -> bool:
    """An operator may name it as it is, or as it was shown."""
    spellings = {_shown(place), _shown(place, _MATCHED_END_CHARACTERS)}
    return any(one.is_within(pattern) for one in spellings for pattern in ignored)


def first_difference(one: Snapshot, other: Snapshot, room: Path, ignored: Sequence[str]) -> Difference | None:
    """Return the first of the `differences`."""
    return next(differences(one, other, room, ignored), None)


def gravest_differences(one: Snapshot, other: Snapshot, room: Path, ignored: Sequence[str]) -> list[Difference]:
    """Return the places that `other` has lost, then those that it has changed, then those that it has added.

    A migration that adds a field to every item would otherwise hide the one counter that it has reset.
    It stops after very many: see `is_cut_short`.
    """
    found = itertools.islice(differences(one, other, room, ignored), _WEIGHED_MAX)
    return sorted(found, key=lambda place: _GRAVEST_FIRST.index(place.only_in))


def is_cut_short(places: Sequence[Difference]) -> bool:
    """Say whether `gravest_differences` has stopped there, so that the rest of the state may hide any loss."""
    return len(places) >= _WEIGHED_MAX


def summary(places: Sequence[Difference], describe: Callable[[Difference], str]) -> str:
    """Name the first few places that are unlike each other, each with a count of those like it; then count the rest."""
    kinds: dict[object, list[Difference]] = {}
    for place, kind in zip(places, _kinds(places), strict=True):
        kinds.setdefault(kind, []).append(place)
    named = [*kinds.values()][: 1 + OTHERS_NAMED_MAX]
    parts = [describe(first) + (f" and at least {len(more)} like it" if more else "") for first, *more in named]
    unnamed = len(places) - sum(map(len, named))
    parts += [f"and at least {unnamed} more"] if unnamed else []
    return "; ".join([*parts, "the rest was not compared"] if is_cut_short(places) else parts)


def _kinds(places: Sequence[Difference]) -> list[object]:
    """Return for each place what it shares with its like. Else one map would take all names, and hide another loss.

    /items/0/done, /items/1/done     are alike: only a number differs
    /seats/A1/paid, /seats/B2/paid   are alike if there are more such than can be named
    /users/a/tags/x/n, /users/b/...  the same, if they are still too many after that
    /items/7, /items/8               are alike: their keys are numbers or ids
    /sessions/a, /sessions/b         are alike if there are more such than an object has fields, as a rule
    """
    kinds: list[object] = [(place.pattern, place.only_in) for place in places]
    paths = [place.where.split("/") for place in places]
    for key, most in _LIKENESSES:
        keys = [(key(path), place.at, place.only_in) for path, place in zip(paths, places, strict=True)]
        unlike = Counter(one for one, _ in {*zip(keys, kinds, strict=True)})
        kinds = [one if unlike[one] > most else kind for one, kind in zip(keys, kinds, strict=True)]
    return kinds


# --- files -----------------------------------------------------------------------------------------------------------


def _of_directories(one: Path, other: Path, ignored: Sequence[str]) -> Iterator[Difference]:
    names = {name_in(place, path) for place in (one, other) for path in walk(place)}
    databases = {name for name in names if _is_safe_database(one / name) and _is_safe_database(other / name)}
    for name in sorted(names - {name + end for name in databases for end in _BESIDE_SQLITE}):
        kinds = [_kind(place / name, place) for place in (one, other)]
        if bool(kinds[0]) != bool(kinds[1]):
            yield Difference(name, _ONE_SIDED, CHANCE, "one" if kinds[0] else "other")
        elif kinds[0] != kinds[1]:
            yield Difference(name, "which is another kind of file", CHANCE)
        elif kinds[0]:
            yield from _of_metadata(name, one / name, other / name)
            parts = [name + end for end in ("", *_BESIDE_SQLITE)] if name in databases else [name]
            if kinds[0] == "file" and not all(_is_same_file(one / part, other / part) for part in parts):
                yield from _of_files(name, one / name, other / name, ignored)


def _is_same_file(one: Path, other: Path) -> bool:
    exist = os.path.exists(one), os.path.exists(other)  # `exists` raises if "-journal" makes a name too long
    return filecmp.cmp(one, other, shallow=False) if all(exist) else not any(exist)


def _of_metadata(name: str, one: Path, other: Path) -> Iterator[Difference]:
    if attributes(one) != attributes(other):
        yield Difference(name, "its extended attributes", CHANCE)
    if one.lstat().st_mode != other.lstat().st_mode:
        yield Difference(name, "its mode", CHANCE)


def _kind(path: Path, root: Path) -> str:
    if is_symlink(path):
        return f"link to {os.readlink(path).removeprefix(str(root.absolute()))}"
    return "directory" if is_dir(path) else "file" if exists(path) else ""


def _of_files(name: str, one: Path, other: Path, ignored: Sequence[str]) -> Iterator[Difference]:
    if _is_safe_database(one) and _is_safe_database(other):
        # In a directory, old pages may lie there. An export may go on with something else.
        if not name and _hash_of_rest(one) != _hash_of_rest(other):
            yield Difference(WHOLE, "after its database", CHANCE)
        yield from _of_databases(name, one, other)
        return
    try:
        yield from _of_documents(name, _text(one), _text(other), ignored)
    except ValueError, ArithmeticError:
        yield from _of_bytes(name, one, other)


def _of_bytes(name: str, one: Path, other: Path) -> Iterator[Difference]:
    if filecmp.cmp(one, other, shallow=False):
        return
    with one.open("rb") as first, other.open("rb") as second:
        for start in itertools.count(0, limits.SNAPSHOT_CHUNK_BYTES):
            pieces = first.read(limits.SNAPSHOT_CHUNK_BYTES), second.read(limits.SNAPSHOT_CHUNK_BYTES)
            if pieces[0] != pieces[1]:
                at = f"{_IN_BYTES}{limits.SNAPSHOT_CHUNK_BYTES} bytes from {start} on"
                yield Difference(name or WHOLE, at, _cause_among(*map(_BETWEEN_WORDS.split, pieces)))
            if pieces[0] != pieces[1] or not pieces[0]:
                return


# --- SQLite ----------------------------------------------------------------------------------------------------------


class _Text(bytes):
    """Text that need not be UTF-8, and still can be told from a blob."""


def _is_safe_database(path: Path) -> bool:
    """Say whether this is one that can be opened without harm to any file outside its directory."""
    if is_symlink(path) or not is_file(path):
        return False
    with path.open("rb") as file:
        if file.read(len(_SQLITE)) != _SQLITE:
            return False
    beside = [*filter(os.path.lexists, (f"{path}{end}" for end in _BESIDE_SQLITE))]
    is_plain = all(real_path(one) == one and os.path.isfile(one) for one in (str(path), *beside))
    return is_plain and not (f"{path}-journal" in beside and _names_super_journal(f"{path}-journal"))


def _hash_of_rest(database: Path) -> bytes:
    """Return a hash of what follows the last page, but for zeros at its end ("Database File Format", §1.3)."""
    rest = hashlib.blake2b()
    with database.open("rb") as file:
        header = file.read(32)
        page_bytes, pages = int.from_bytes(header[16:18]), int.from_bytes(header[28:32])
        file.seek(min(pages * (65536 if page_bytes == 1 else page_bytes), database.stat().st_size))
        while piece := file.read(limits.SNAPSHOT_CHUNK_BYTES):
            rest.update(piece.rstrip(b"\0"))
    return rest.digest()


def _names_super_journal(path: str) -> bool:
    """SQLite deletes the file that a hot journal names at its end ("Atomic Commit In SQLite", §5).

    Ask this of no other file: a write-ahead log ends with the bytes of a row, which clients choose.
    """
    with Path(path).open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - len(_JOURNAL_MAGIC)))
        return file.read() == _JOURNAL_MAGIC


def _of_databases(name: str, one: Path, other: Path) -> Iterator[Difference]:
    try:
        with closing(sqlite3.connect(one)) as first, closing(sqlite3.connect(other)) as second:
            for database in (first, second):
                database.text_factory = _Text
                database.setconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_VIEW, False)  # an endless one may pose as a pragma
                database.execute("PRAGMA writable_schema = ON")  # skips what only the service's newer SQLite can parse
                database.execute("PRAGMA schema_version").fetchall()  # now closing it moves its log into its bytes
            yield from _of_schemas(name or WHOLE, first, second)
    except sqlite3.Error, UnicodeDecodeError:
        yield from _of_bytes(name, one, other)


def _of_schemas(name: str, first: sqlite3.Connection, second: sqlite3.Connection) -> Iterator[Difference]:
    """Yield each difference by itself: an operator who ignores a definition must still hear of lost rows."""
    ours, theirs = ({(kind, title): sql for kind, title, sql in one.execute(_SCHEMA)} for one in (first, second))
    for key in sorted(ours.keys() | theirs.keys(), key=str):
        kind, title = (word.decode() for word in key)
        where = f"{name}, {kind} {title}"
        if key not in ours or key not in theirs:
            yield Difference(where, _ONE_SIDED, CHANCE, "one" if key in ours else "other")
            continue
        if ours[key] != theirs[key]:
            yield Difference(where, "its definition", CHANCE)
        if kind == "table" and not (_is_virtual(ours[key]) or _is_virtual(theirs[key])):
            yield from _of_tables(where, title, first, second)
            if len(ours) <= _CHECKED_SCHEMA_MAX and _damage(first, title) != _damage(second, title):
                yield Difference(where, "which fails SQLite's integrity check at a copy", DAMAGE)


def _is_virtual(made_by: bytes | None) -> bool:
    """Such a table is made of others, which are compared."""
    return (made_by or b"").upper().startswith(b"CREATE VIRTUAL")


def _of_tables(where: str, table: str, first: sqlite3.Connection, second: sqlite3.Connection) -> Iterator[Difference]:
    for database in (first, second):  # a table WITHOUT ROWID can't be opened without them, though a scan calls none
        for (collation,) in database.execute(_OWN_COLLATIONS, (table,)).fetchall():
            database.create_collation(collation.decode(), lambda one, other: 0)
    ours, theirs = _columns(first, table), _columns(second, table)
    for column in sorted({*ours} ^ {*theirs}):
        yield Difference(f"{where}, column {column}", _ONE_SIDED, CHANCE, "one" if column in ours else "other")
    common = ", ".join(_quoted(column) for column in ours if column in theirs)
    source = f"FROM {_quoted(table)} NOT INDEXED"  # an index that covers these columns has another order
    yield from _of_rows(where, *(one.execute(f"SELECT {common or 1} {source}") for one in (first, second)))


def _damage(database: sqlite3.Connection, table: str) -> object:
    """Return the first thing that SQLite finds wrong with a table. A damaged index hides rows that a scan finds."""
    try:
        has_computed_parts = database.execute(_COMPUTED_PARTS, {"table": table}).fetchone()
        if _READ_AS_NUMBER.match(table) or has_computed_parts or database.execute(_OWN_COLLATIONS, (table,)).fetchone():
            return (b"ok",)
        database.execute("PRAGMA ignore_check_constraints = ON")
        return database.execute(f"PRAGMA integrity_check({_quoted(table)})").fetchone()
    except sqlite3.Error as error:
        return str(error)


def _columns(database: sqlite3.Connection, table: str) -> list[str]:
    """Return those that are stored, and the rowid, which a service may use as an id without declaring it."""
    columns = [name.decode() for (name,) in database.execute(_STORED_COLUMNS, (table,))]
    rowid = next((name for name in ("_rowid_", "rowid") if name not in map(str.lower, columns)), "oid")
    source = f"FROM {_quoted(table)} LIMIT 0"
    try:
        database.execute(f"SELECT {rowid} {source}")
    except sqlite3.OperationalError:  # WITHOUT ROWID
        return columns
    return [*columns, rowid]


def _quoted(name: str) -> str:
    return '"{}"'.format(name.replace('"', '""'))


def _of_rows(table: str, one: sqlite3.Cursor, other: sqlite3.Cursor) -> Iterator[Difference]:
    for number, (row, match) in enumerate(itertools.zip_longest(one, other), 1):
        if row is None or match is None:
            yield Difference(table, "the number of its rows", CHANCE, "other" if row is None else "one")
            return
        if row != match or [*map(type, row)] != [*map(type, match)]:
            cells = zip((column for column, *_ in one.description), row, match, strict=True)
            for column, ours, theirs in dict.fromkeys(cells):  # a primary key may be the rowid
                if ours != theirs or type(ours) is not type(theirs):
                    yield Difference(table, f"row {number}, column {column}", likely_cause(ours, theirs))


# --- JSON ------------------------------------------------------------------------------------------------------------


def _text(path: Path) -> str:
    """Return what is in a file. Raises ValueError if it is too much to be held."""
    if path.stat().st_size > limits.DRILL_JSON_BYTES_MAX:
        raise ValueError("too large")
    data = path.read_bytes()
    return data.decode(json.detect_encoding(data), "surrogateescape")


def _of_documents(name: str, one: str, other: str, ignored: Sequence[str]) -> Iterator[Difference]:
    """Raises ValueError if one is no JSON. Nothing that a client stores may cause that: no place would be ignored."""
    told: set[Difference] = set()
    try:
        for place in _of_values(name, _parsed(one), _parsed(other), ignored, {}):
            told.add(place)
            yield place
    except RecursionError:
        found = _of_values(name, _parsed(_shallow(one)), _parsed(_shallow(other)), ignored, {})
        yield from (place for place in found if place not in told)


def with_sorted_keys(document: bytes) -> bytes:
    """Return JSON in which only order, spacing and escapes are lost. Raises ValueError and RecursionError."""
    parsed = json.loads(document, parse_float=_as_written, object_pairs_hook=_members)
    return json.dumps(parsed, sort_keys=True).encode()


def _as_written(number: str) -> float | str:
    return float(number) if repr(float(number)) == number else _as_text(number)


def _parsed(text: str) -> Any:
    return json.loads(text, parse_float=_exact, parse_int=_integer, parse_constant=_as_text, object_pairs_hook=_members)


def _shallow(text: str) -> str:
    """Return a document in which all that is nested deeper than _DEPTH_MAX has become text."""
    pieces, depth, start = [], 0, 0
    for token in _STRING_OR_BRACKET.finditer(text):
        step = _DEPTH_STEPS.get(token[0], 0)
        depth += step
        if step == 1 and depth == _DEPTH_MAX + 1:
            pieces.append(text[start : token.start()])
            start = token.start()
        elif step == -1 and depth == _DEPTH_MAX:
            pieces.append(json.dumps(f"\0nested {text[start : token.end()]}"))
            start = token.end()
    if depth:
        raise ValueError("brackets are left open")
    return "".join((*pieces, text[start:]))


def _integer(digits: str) -> int | str:
    """Python refuses to convert thousands of digits."""
    return _as_text(digits) if len(digits) > _DIGITS_MAX else _NO_BOOLEANS.get(number := int(digits), number)


def _members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Keep a name that comes twice, as Python writes the keys 7 and "7", or a restore that loses one would pass."""
    members: dict[str, Any] = {}
    seen: dict[str, int] = {}
    for name, value in pairs:
        seen[name] = seen.get(name, 0) + 1
        members[name if seen[name] == 1 else f"{name} (no. {seen[name]} of that name)"] = value
    return members


def _exact(number: str) -> int | float | str:
    """Keep as text what has more digits than a float, or a restore that loses them would pass."""
    if len(number.lower().partition("e")[2]) > _EXPONENT_CHARACTERS_MAX:
        return _as_text(number)
    exact = Decimal(number).normalize(Context(prec=len(number), Emax=MAX_EMAX, Emin=MIN_EMIN))
    if exact.adjusted() < _DIGITS_MAX and exact == exact.to_integral_value():
        return _integer(str(int(exact)))  # above 2**53, a float would not equal the same whole number
    return float(number) if Decimal(repr(float(number))) == exact else _as_text(exact)


def _as_text(number: object) -> str:
    """Return a number that a float can't stand for in a comparison, such as NaN. Its NUL tells it from usual text."""
    return f"\0number {number}"


def _of_values(where: str, one: Any, other: Any, ignored: Sequence[str], known: _Known) -> Iterator[Difference]:
    where = _shortened(where, _MATCHED_END_CHARACTERS)  # or each value below a long path would cost its length
    if isinstance(one, dict) and isinstance(other, dict):
        for key in sorted(one.keys() | other.keys()):
            place = "{}/{}".format(where, _shortened(key).replace("~", "~0").replace("/", "~1"))
            if key in one and key in other:
                yield from _of_values(place, one[key], other[key], ignored, known)
            else:
                yield Difference(place, _ONE_SIDED, likely_cause(key, ""), "one" if key in one else "other")
    elif isinstance(one, list) and isinstance(other, list):
        yield from _of_lists(where, one, other, ignored, known)
    elif one != other:
        yield Difference(where or WHOLE, "", likely_cause(one, other))


def _of_lists(
    where: str, one: list[Any], other: list[Any], ignored: Sequence[str], known: _Known
) -> Iterator[Difference]:
    """Items that have only moved are compared with their like: to ignore one order must not hide those within.

    one            other          what is found
    [1, 2]         [1, 3]         the item at 1
    [[1, 2], 3]    [3, [2, 1]]    the order of the list, and that of its item 0
    [{a: 1}, {a: 2}], swapped     nothing, if `a` is ignored

    Items that have both moved and changed, if only in an ignored field, are compared where they stand.
    """
    if len(one) != len(other):
        yield Difference(where or WHOLE, "", CHANCE, "one" if len(one) > len(other) else "other")
        return
    pairs = [(number, number) for number in range(len(one))]
    if sum(map(operator.ne, one, other, strict=True)) > 1:  # one item can't move alone
        ours, theirs = ([_fingerprints(item, known) for item in items] for items in (one, other))
        if any(_is_reordered([both[way] for both in ours], [both[way] for both in theirs]) for way in (0, 1)):
            if ignored and _is_equal_in_place(where, one, other, ignored, known):
                return
            yield Difference(where or WHOLE, ORDER, CHANCE)
            pairs = sorted(zip(_ranking(ours), _ranking(theirs), strict=True))
    for number, match in pairs:
        yield from _of_values(f"{where}/{number}", one[number], other[match], ignored, known)


def _is_equal_in_place(where: str, one: list[Any], other: list[Any], ignored: Sequence[str], known: _Known) -> bool:
    """Items only seem to have moved if they differ in nothing but ignored fields, whose values happen to be swapped.

    Inner lists are not asked the same, or the work would double at each depth.
    """
    found = (place for at in range(len(one)) for place in _of_values(f"{where}/{at}", one[at], other[at], (), known))
    return all(_is_ignored(place, ignored) for place in found)


def _is_reordered(ours: list[str], theirs: list[str]) -> bool:
    return ours != theirs and sorted(ours) == sorted(theirs)


def _ranking(keys: list[tuple[str, str]]) -> list[int]:
    return sorted(range(len(keys)), key=keys.__getitem__)


def _fingerprints(value: Any, known: _Known) -> tuple[str, str]:
    """Return two texts. Values share the first if only the order of their lists differs, and both if they are equal."""
    if not isinstance(value, dict | list):
        return repr(value), repr(value)
    if id(value) not in known:
        items = sorted(value.items()) if isinstance(value, dict) else [(None, item) for item in value]
        parts = [(key, *_fingerprints(item, known)) for key, item in items]
        ways = sorted(repr(part[:2]) for part in parts), parts
        loose, exact = (hashlib.blake2b(repr((type(value), way)).encode(), digest_size=16).hexdigest() for way in ways)
        known[id(value)] = f"#{loose}", f"#{exact}"
    return known[id(value)]


# --- causes ----------------------------------------------------------------------------------------------------------


def likely_cause(one: object, other: object) -> str:
    """Say what mostly makes two such values differ, after the same request: random ids, the clock, or other chance."""
    values = [value.decode(errors="replace") if isinstance(value, bytes) else value for value in (one, other)]
    if any(_is_time(value) for value in values):
        return CLOCK
    return IDS if any(isinstance(value, str) and _ID.fullmatch(value) for value in values) else CHANCE


def _cause_among(one: Iterable[object], other: Iterable[object]) -> str:
    """Judge by the first values that differ."""
    return next((likely_cause(*pair) for pair in zip(one, other, strict=False) if pair[0] != pair[1]), CHANCE)


def _is_time(value: object) -> bool:
    if isinstance(value, int | float):
        return any(abs(value / unit - time.time()) < _YEAR_SECONDS for unit in _UNITS)
    return isinstance(value, str) and _TIME.fullmatch(value) is not None
