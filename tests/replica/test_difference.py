"""Where states differ, told by what they are; and that equal ones do not, in whatever bytes they come."""

import json
import os
import sqlite3
import struct
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.replica.pair import Pair
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.durable import remove_tree
from outlive.replica.difference import (
    CHANCE,
    CLOCK,
    IDS,
    ORDER,
    WHOLE,
    Difference,
    gravest_differences,
    likely_cause,
)
from outlive.replica.drill_verdict import not_taken_back, what_happens
from outlive.replica.place import Place
from outlive.storage.snapshots import SnapshotStore


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def test_equal_bytes_are_not_even_looked_at(pair: Pair) -> None:
    assert pair.of(b"state", b"state") == []
    assert list(pair.room.iterdir()) == []


# --- JSON ------------------------------------------------------------------------------------------------------------


def test_equal_values_may_come_in_other_bytes(pair: Pair) -> None:
    assert pair.of(b'{"a": [1.0, NaN], "b": "\\u00e4"}', '{"b":"ä","a":[1,NaN]}'.encode()) == []


def test_large_whole_numbers_are_compared_exactly_however_they_are_written(pair: Pair) -> None:
    one = b"[1.798761600123e18, 9007199254740993.0, 9007199254740993.0, 1e9999]"
    other = b"[1798761600123000000, 9007199254740993, 9007199254740992, 10e9998]"
    assert [found.where for found in pair.of(one, other)] == ["/2"]


@pytest.mark.parametrize(
    ("one", "other", "where"),
    [
        ({"n": 1}, {"n": 2}, ["/n"]),
        ({"a/b": [{"~": 1}]}, {"a/b": [{"~": 2}]}, ["/a~1b/0/~0"]),
        ({"a": 1, "b": 1}, {"a": 2, "c": 1}, ["/a", "/b", "/c"]),
        ([1, 2], [1], [WHOLE]),
        ({"list": [1, 2]}, {"list": {}}, ["/list"]),
        ({"list": [{"a": 1, "b": 2}, 3, 4]}, {"list": [4, {"b": 2, "a": 1}, 3]}, ["/list"]),
        ({"rooms": [[1, 2], [3]]}, {"rooms": [[3], [2, 1]]}, ["/rooms", "/rooms/0"]),
        ({"follows": [[1, 2], [2, 1]]}, {"follows": [[2, 1], [1, 2]]}, ["/follows"]),
        ({"follows": [[1, 2], [2, 1], 3]}, {"follows": [3, [2, 1], [1, 2]]}, ["/follows"]),
        ([{"tags": [1, 2]}], [{"tags": [2, 1]}], ["/0/tags"]),
        ([True], [1], ["/0"]),
        ([True, 1], [1.0, True], [WHOLE]),
        ([float("inf")], ["Infinity"], ["/0"]),
        (1, 2, [WHOLE]),
    ],
)
def test_each_value_that_differs_is_named_by_its_path(pair: Pair, one: Any, other: Any, where: list[str]) -> None:
    assert [found.where for found in pair.of(json.dumps(one).encode(), json.dumps(other).encode())] == where


def test_a_long_path_is_not_spelt_out_for_each_value_below_it(pair: Pair) -> None:
    """A client may store such a document. Each restore of it took over a minute."""
    deep = (
        (b'{"%b":' % ("\N{GRINNING FACE}" + "~" * 499).encode()) * 400 + json.dumps([0] * 100_000).encode() + b"}" * 400
    )
    began = time.process_time()
    assert [found.where for found in pair.of(*(b'{"at":%d,"doc":%b}' % (at, deep) for at in (1, 2)))] == ["/at"]
    assert time.process_time() - began < 2


def test_nested_lists_are_not_sorted_again_at_each_depth(pair: Pair) -> None:
    thread = (b'[{"at":AT},{"at":AT,"replies":' * 150) + json.dumps([*range(5000)]).encode() + b"}]" * 150
    began = time.process_time()
    assert pair.of(*(thread.replace(b"AT", at) for at in (b"1", b"2")), ignored=("*/at",)) == []
    assert time.process_time() - began < 2


# --- anything else ---------------------------------------------------------------------------------------------------


def test_bytes_are_told_by_the_chunk(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", 100)
    state = b"x = 1; " * 60
    (found,) = pair.of(state, state[:250] + b"2" + state[251:])
    assert str(found) == "the state, in the 100 bytes from 200 on"
    (found,) = pair.of(state, state + b"more")
    assert str(found) == "the state, in the 100 bytes from 400 on"


@pytest.mark.parametrize(
    ("where", "at", "pattern"),
    [
        ("/users/3/seen", "", "/users/*/seen"),
        ("/users/3/tags", ORDER, f"/users/*/tags, {ORDER}"),
        ("/stock/3", "", "/stock/3"),
        ("app[1].pid", "in the 100 bytes from 0 on", "app[[]1].pid"),
        ("app.db, table notes", "row 2, column seen", "app.db, table notes, row *, column seen"),
    ],
)
def test_the_pattern_that_is_offered_ignores_the_place(where: str, at: str, pattern: str) -> None:
    found = Difference(where, at, CHANCE)
    assert (found.pattern, found.is_within(pattern)) == (pattern, True)


def test_a_place_includes_what_is_in_it_and_not_its_neighbours() -> None:
    found = Difference("/users/3", "", CHANCE)
    assert (found.is_within("/users"), found.is_within("/user")) == (True, False)


def test_a_document_too_large_to_be_held_is_compared_as_bytes(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DRILL_JSON_BYTES_MAX", 5)
    assert [found.where for found in pair.of(b'{"a": 1}', b'{"a":1}')] == [WHOLE]


def test_files_are_named_and_looked_into(pair: Pair) -> None:
    one, other = pair.places
    for place in pair.places:
        (place / "same").write_text("same")
        (place / "deep").mkdir()
    (one / "deep" / "settings.json").write_text('{"x": 1}')
    (other / "deep" / "settings.json").write_text('{"x": 2}')
    (one / "only").write_text("")
    (one / "turned").write_text("")
    (other / "turned").mkdir()
    (one / "link").symlink_to("same")
    (other / "link").symlink_to("deep")
    for place in (one, other):
        (place / "absolute").symlink_to(place / "same")
    assert [str(found) for found in pair.of_directories()] == [
        "deep/settings.json/x",
        "link, which is another kind of file",
        "only, which only one has",
        "turned, which is another kind of file",
    ]


@pytest.mark.slow
def test_a_client_may_name_a_path_that_is_deeper_than_python_recurses(pair: Pair, tmp_path: Path) -> None:
    deep = "a/" * 1100
    for place in pair.places:
        subprocess.run(["mkdir", "-p", place / deep], check=True)
        (place / deep / "file").write_text(place.name)
    try:
        os.utime(pair.places[0] / deep / "file", (1, 1))
        assert Place(*pair.places).strays() == [f"{deep}file"]
        assert [found.where.endswith("a/a/file") for found in pair.of_directories()] == [True]
    finally:
        remove_tree(tmp_path)  # pytest could not


# --- SQLite ----------------------------------------------------------------------------------------------------------


def filled(place: Path, names: list[str], *, journal: str = "DELETE", clutter: int = 0) -> None:
    """Write a database and leave it as a service that runs on: with what belongs to it beside it."""
    database = sqlite3.connect(place / "app.db")
    database.execute(f"PRAGMA journal_mode = {journal}")
    database.execute("CREATE TABLE clutter (x)")
    database.executemany("INSERT INTO clutter VALUES (?)", [("x" * 1000,)] * clutter)
    database.execute("DELETE FROM clutter")
    database.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, name TEXT)")
    database.executemany("INSERT INTO notes (name) VALUES (?)", [(name,) for name in names])
    database.commit()
    LEFT_OPEN.append(database)


LEFT_OPEN: list[sqlite3.Connection] = []


@pytest.fixture(autouse=True)
def close() -> Iterator[None]:
    yield
    while LEFT_OPEN:
        LEFT_OPEN.pop().close()


def uploaded(pair: Pair, made_by: str, *, differing: bool) -> None:
    """Put a database there as a client may have made it, with any text for its table."""
    for number, place in enumerate(pair.places):
        with closing(sqlite3.connect(place / "upload.db")) as database:
            database.execute("CREATE TABLE QQQQ (a)")
            database.execute("INSERT INTO QQQQ VALUES (?)", (number * differing,))
            database.execute("PRAGMA writable_schema = ON")
            database.execute("UPDATE sqlite_master SET sql = ?", (made_by,))
            database.commit()
        (place / "other").write_text(place.name)


@pytest.mark.parametrize("differing", [False, True])
def test_an_uploaded_journal_deletes_no_file(pair: Pair, tmp_path: Path, differing: bool) -> None:
    """SQLite unlinks the super-journal that a hot journal names, wherever that is."""
    precious, magic = tmp_path / "precious", bytes.fromhex("d9d505f920a163d7")
    precious.write_text("acknowledged")
    name, head = os.fsencode(precious), (magic + struct.pack(">5I", 0, 0, 2, 512, 4096)).ljust(512, b"\0")
    uploaded(pair, "CREATE TABLE QQQQ (a)", differing=differing)
    for place in pair.places:
        tail = struct.pack(">I", 262145) + name + struct.pack(">2I", len(name), sum(name)) + magic
        (place / "upload.db-journal").write_bytes(head + tail)
    assert [found.where for found in pair.of_directories()] == ["other", *["upload.db"] * differing]
    assert precious.exists()


def test_a_row_that_ends_like_a_journal_makes_no_difference(pair: Pair) -> None:
    for place in pair.places:
        LEFT_OPEN.append(database := sqlite3.connect(place / "app.db", isolation_level=None))
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (a)")
        database.execute("INSERT INTO t VALUES (x'd9d505f920a163d7')")
        assert (place / "app.db-wal").read_bytes().endswith(bytes.fromhex("d9d505f920a163d7"))
    assert pair.of_directories() == []


def test_an_uploaded_database_runs_no_code_of_its_own(pair: Pair) -> None:
    """A virtual column may take hours. This one only fails, which would have the bytes compared."""
    uploaded(pair, "CREATE TABLE QQQQ (a, b AS (json(a || '{')))", differing=True)
    assert str(pair.of_directories()[-1]) == "upload.db, table QQQQ, row 1, column a"


@pytest.mark.parametrize(
    "made_by", ["CREATE INDEX i ON t (json(a || '{'))", "CREATE INDEX i ON t (a) WHERE json(a || '{')"]
)
def test_no_index_of_an_uploaded_database_is_computed(pair: Pair, made_by: str) -> None:
    for number, place in enumerate(pair.places):
        with closing(sqlite3.connect(place / "upload.db")) as database:
            database.executescript('CREATE TABLE t (a); CREATE INDEX i ON t (a); CREATE TABLE "1x" (a)')
            database.execute("PRAGMA writable_schema = ON")
            database.executemany("INSERT INTO t VALUES (?)", [(1,)] * number)  # only a row would have it fail
            database.execute("UPDATE sqlite_master SET sql = ? WHERE name = 'i'", (made_by,))
            database.commit()
    assert [found.at for found in pair.of_directories()] == ["the number of its rows"]


def damage_an_index(pair: Pair, views: int = 0) -> None:
    for place in pair.places:
        with closing(sqlite3.connect(place / "app.db")) as database:
            database.executescript("CREATE TABLE users (name UNIQUE, paid); INSERT INTO users VALUES ('alice', 1)")
            database.executescript(f"BEGIN; {''.join(f'CREATE VIEW v{n} AS SELECT 1;' for n in range(views))} COMMIT")
    file = pair.places[0] / "app.db"
    file.write_bytes(b"alicd".join(file.read_bytes().rsplit(b"alice", 1)))


@pytest.mark.parametrize("views", [0, 990])
def test_a_damaged_index_is_a_difference(pair: Pair, views: int) -> None:
    """It hides a row from the service. A deploy took the copies for equal, and handed this one's state to all."""
    damage_an_index(pair, views)
    (found,) = pair.of_directories()
    assert (found.where, found.cause) == ("app.db, table users", "a damaged file")


def test_a_huge_schema_gets_no_integrity_check(pair: Pair) -> None:
    """Its time grows with the square of the schema, so an uploaded database could hold up every drill."""
    damage_an_index(pair, views=1000)
    assert not pair.of_directories()


def test_a_collation_of_the_service_is_no_damage(pair: Pair) -> None:
    for number, place in enumerate(pair.places):
        with closing(sqlite3.connect(place / "app.db")) as database:
            database.create_collation("own", lambda one, other: (one > other) - (one < other))
            database.execute(f"PRAGMA page_size = {1024 << number}")
            database.executescript(
                "CREATE TABLE users (name COLLATE own UNIQUE, paid); INSERT INTO users VALUES (1, 1)"
            )
    assert not pair.of_directories()


def test_a_database_whose_names_are_no_text_is_compared_by_its_bytes(pair: Pair) -> None:
    uploaded(pair, "CREATE TABLE QQQQ (a)", differing=True)
    for file in (place / "upload.db" for place in pair.places):
        file.write_bytes(file.read_bytes().replace(b"QQQQ", b"caf\xe9"))
    assert [found.where for found in pair.of_directories()] == ["other", "upload.db"]


def test_a_database_is_its_rows_whatever_its_files_look_like(pair: Pair) -> None:
    filled(pair.places[0], ["a", "b"], journal="WAL")
    filled(pair.places[1], ["a", "b"], clutter=50)
    assert (pair.places[0] / "app.db-wal").stat().st_size > 0
    assert (pair.places[0] / "app.db").read_bytes() != (pair.places[1] / "app.db").read_bytes()
    assert pair.of_directories() == []


@pytest.mark.parametrize("values", [("abc", b"abc"), (7, 7.0)])
def test_the_type_of_a_cell_counts(pair: Pair, values: tuple[object, object]) -> None:
    for place, value in zip(pair.places, values, strict=True):
        with closing(sqlite3.connect(place / "app.db")) as database, database:
            database.execute("CREATE TABLE cells (value)").execute("INSERT INTO cells VALUES (?)", (value,))
    assert pair.of_directories() == [Difference("app.db, table cells", "row 1, column value", CHANCE)]


def test_the_mode_of_a_file_counts(pair: Pair) -> None:
    for place, mode in zip(pair.places, (0o400, 0o644), strict=True):
        (place / "note").touch()
        (place / "note").chmod(mode)
    assert pair.of_directories() == [Difference("note", "its mode", CHANCE)]


def test_a_mode_that_differs_hides_no_contents(pair: Pair) -> None:
    """An operator may have the mode ignored."""
    for place, mode in zip(pair.places, (0o400, 0o644), strict=True):
        (place / "note").write_text(f"{mode}")
        (place / "note").chmod(mode)
    assert len(pair.of_directories()) == 2


def test_the_table_and_row_that_differ_are_named(pair: Pair) -> None:
    filled(pair.places[0], ["a", str(uuid.uuid4()), "c"], journal="WAL")
    filled(pair.places[1], ["a", str(uuid.uuid4()), "d"], journal="WAL")
    assert pair.of_directories() == [
        Difference("app.db, table notes", "row 2, column name", IDS),
        Difference("app.db, table notes", "row 3, column name", CHANCE),
    ]


def test_a_definition_that_differs_hides_no_loss(pair: Pair) -> None:
    """An operator may have it ignored: SQLite quotes the name of a table that a restore has renamed."""
    scripts = (
        "CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 1), (2, 2); CREATE TABLE u (a)",
        'CREATE TABLE "t" (a); INSERT INTO t VALUES (7)',
    )
    for place, script in zip(pair.places, scripts, strict=True):
        with closing(sqlite3.connect(place / "app.db")) as database:
            database.executescript(script)
    assert [str(found) for found in pair.of_directories() if not found.is_within("*, its definition")] == [
        "app.db, table t, column b, which only one has",
        "app.db, table t, row 1, column a",
        "app.db, table t, the number of its rows",
        "app.db, table u, which only one has",
    ]


def test_rowids_count_where_a_table_has_them(pair: Pair) -> None:
    for place, rowid in zip(pair.places, (1, 2), strict=True):
        with closing(sqlite3.connect(place / "app.db", isolation_level=None)) as database:
            database.executescript("CREATE TABLE links (url); CREATE TABLE tags (name PRIMARY KEY) WITHOUT ROWID")
            database.execute("INSERT INTO links (rowid, url) VALUES (?, 'a')", (rowid,))
    assert [str(found) for found in pair.of_directories()] == ["app.db, table links, row 1, column rowid"]


def test_a_column_with_its_name_does_not_hide_the_rowid(pair: Pair) -> None:
    for place, rowid in zip(pair.places, (1, 2), strict=True):
        with closing(sqlite3.connect(place / "app.db", isolation_level=None)) as database:
            database.executescript(f"CREATE TABLE links (_ROWID_); INSERT INTO links (rowid) VALUES ({rowid})")
    assert [str(found) for found in pair.of_directories()] == ["app.db, table links, row 1, column rowid"]


def test_digits_count_that_a_float_does_not_hold(pair: Pair) -> None:
    long = b"1234.123456789012345678"
    found = pair.of(b"[1.50, %b, %b, %b]" % (long, long, long), b'[1.5, 1234.1234567890124, %b0, "%b"]' % (long, long))
    assert [str(place) for place in found] == ["/1", "/3"]


def test_a_name_that_comes_twice_counts_twice(pair: Pair) -> None:
    found = pair.of(json.dumps({7: "one", "7": "one"}).encode(), b'{"7": "one"}')
    assert [str(place) for place in found] == ["/7 (no. 2 of that name), which only one has"]


def test_a_row_or_a_table_more_is_a_difference(pair: Pair) -> None:
    filled(pair.places[0], ["a"])
    filled(pair.places[1], ["a", "b"])
    assert [str(found) for found in pair.of_directories()] == ["app.db, table notes, the number of its rows"]
    with closing(sqlite3.connect(pair.places[0] / "app.db")) as database:
        database.execute("CREATE TABLE more (x)")
        database.execute("CREATE UNIQUE INDEX names ON notes (name)")
    places = [found.where.removeprefix("app.db, ") for found in pair.of_directories()]
    assert places == ["index names", "table more", "table notes"]


def test_a_database_that_can_not_be_read_is_compared_as_bytes(pair: Pair) -> None:
    for place, rest in zip(pair.places, (b"one", b"other"), strict=True):
        (place / "app.db").write_bytes(b"SQLite format 3\0" + rest * 100)
        (place / "same.db").write_bytes(b"SQLite format 3\0" + b"same")
    (found,) = pair.of_directories()
    assert (found.where, found.at[:7]) == ("app.db", "in the ")


# --- causes ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("one", "other", "cause"),
    [
        (str(uuid.uuid4()), str(uuid.uuid4()), IDS),
        (uuid.uuid4().hex.encode(), uuid.uuid4().hex.encode(), IDS),
        ("V1StGXR8_Z5jdHi6B-myT", "aStGXR8_Z5jdHi6B-myTp", IDS),
        (time.time(), time.time() + 1, CLOCK),
        (time.time_ns(), time.time_ns() + 1, CLOCK),
        (int(time.time() * 1000), int(time.time() * 1000) + 1, CLOCK),
        ("2026-12-17T08:52:09Z", "2026-12-17T08:52:10Z", CLOCK),
        ("08:52:09,123", "08:52:09,124", CLOCK),
        (0.688, 0.08, CHANCE),
        (6, 1, CHANCE),
        (True, False, CHANCE),
        (None, "x", CHANCE),
        ("heads", "tails", CHANCE),
    ],
    ids=["uuid", "hex", "nanoid", "s", "ns", "ms", "iso", "log", "float", "integer", "boolean", "none", "word"],
)
def test_the_likely_cause_is_told_by_the_values(one: object, other: object, cause: str) -> None:
    assert likely_cause(one, other) == cause


def test_in_text_the_first_words_that_differ_tell_it(pair: Pair) -> None:
    (found,) = pair.of(b"GET /a at=2026-12-17T08:52:09Z ok", b"GET /a at=2026-12-17T08:52:10Z ok")
    assert found.cause == CLOCK


def test_a_place_whose_name_is_no_text_can_be_reported(tmp_path: Path) -> None:
    """The drill's process ended at its report, so parted copies went on taking writes."""
    pair = Pair(tmp_path)
    (pair.places[0] / os.fsdecode(b"caf\xe9")).touch()
    found = [*pair.of(rb'{"bob\ud83d": 1}', rb'{"bob\ud83d": 2}')]
    remove_tree(pair.room)
    pair.room.mkdir()
    found += pair.of_directories()
    assert [place["where"] for place in json.loads(msgspec.json.encode(found))] == [r"/bob\ud83d", r"caf\udce9"]


@pytest.mark.parametrize(
    "odd",
    [
        b"[" * 700 + b"]" * 700,
        b'{"]":' * 5000 + b'"\\""' + b"}" * 5000,
        b"9" * 5000,
        b"1e1000000",
        b"1e" + b"9" * 30,
        b'"caf\xe9"',
    ],
    ids=len,
)
def test_nothing_that_a_client_stores_hides_the_places_that_differ(tmp_path: Path, odd: bytes) -> None:
    states = (b'{"doc": %b, "same": %b, "seen": %d}' % (doc, odd, number) for number, doc in enumerate((odd, b"1")))
    assert [place.where for place in Pair(tmp_path).of(*states)] == ["/doc", "/seen"]


def test_a_long_place_is_shortened_in_the_middle(tmp_path: Path) -> None:
    (found,) = Pair(tmp_path).of(*(b'{"docs": {"%b": {"id": %d}}}' % (b"k" * 10**6, number) for number in (1, 2)))
    assert len(str(found)) < 1000
    assert found.is_within("/docs/*/id")


def test_a_loss_is_named_before_what_was_added(tmp_path: Path) -> None:
    store = SnapshotStore(tmp_path, CLUSTER)
    given, back = made(store, 1, b'{"links": [1], "tags": []}'), made(store, 2, b'{"items": []}')
    assert [place.where for place in gravest_differences(given, back, tmp_path, ())] == ["/links", "/tags", "/items"]


def test_a_field_that_is_added_to_every_item_hides_no_other_change(tmp_path: Path) -> None:
    store, count = SnapshotStore(tmp_path, CLUSTER), 2000
    given = made(store, 1, json.dumps({"items": [{"name": "Zoë"}] + [{}] * count, "next": 7}).encode())
    back = made(store, 2, json.dumps({"items": [{"name": "Zo"}] + [{"done": False}] * count, "next": 1}).encode())
    first, *more = gravest_differences(given, back, tmp_path, ())
    told = "changes /items/0/name; changes /next; adds /items/1/done and at least 1999 like it ("
    assert told in not_taken_back(first, more=more).why


def test_a_count_stands_beside_the_kind_of_place_that_it_counts(tmp_path: Path) -> None:
    store, added = SnapshotStore(tmp_path, CLUSTER), dict.fromkeys("abcdef", 1)
    given = made(store, 1, json.dumps({"items": [{"likes": 1}] * 3}).encode())
    back = made(store, 2, json.dumps({"items": [{"likes": 0}] * 3, **added}).encode())
    told = what_happens(gravest_differences(given, back, tmp_path, ()))
    assert (
        told == "changes /items/0/likes and at least 2 like it; adds /a; adds /b; adds /c; adds /d; and at least 2 more"
    )


@pytest.mark.parametrize(("one", "other", "differs"), [(b"{1}", b"{2}", True), (b"", bytes(4096), False)])
def test_what_follows_a_database_in_an_export_counts(tmp_path: Path, one: bytes, other: bytes, differs: bool) -> None:
    """Zeros do not: SQLite may grow a file ahead of its pages."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE notes (text)")
        image = database.serialize()
    patterns = [place.pattern for place in Pair(tmp_path).of(image + one, image + other)]
    assert patterns == ["the state, after its database"] * differs


@pytest.mark.parametrize("pragma", ["user_version", "application_id"])
def test_a_number_in_the_header_of_a_database_counts(tmp_path: Path, pragma: str) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        images = [database.execute(f"PRAGMA {pragma} = {number}").connection.serialize() for number in (1, 2)]
    assert {place.where for place in Pair(tmp_path).of(*images)} == {f"the state, pragma {pragma}"}


@pytest.mark.parametrize("unknown", ["latest", "notes"], ids=["a view", "a table"])
@pytest.mark.parametrize("text", ["one", "two"])
def test_logs_count_where_the_schema_is_that_of_a_newer_sqlite(pair: Pair, unknown: str, text: str) -> None:
    with ExitStack() as stack:
        for place, own in zip(pair.places, ("one", text), strict=True):
            stack.enter_context(closing(sqlite3.connect(place / "db"))).executescript(f"""
                PRAGMA journal_mode = WAL; CREATE TABLE notes (text); CREATE VIEW latest AS SELECT 1;
                INSERT INTO notes VALUES ('{own}'); PRAGMA writable_schema = ON;
                UPDATE sqlite_master SET sql = replace(sql, 'CREATE', 'CREATE NEWFANGLED') WHERE name = '{unknown}'
            """)
        found = pair.of_directories()
    assert [one.is_in_bytes for one in found] == [unknown == "notes"] * (text == "two")


def test_a_database_whose_name_leaves_no_room_for_a_journal_is_compared(pair: Pair) -> None:
    for place in pair.places:
        with closing(sqlite3.connect(place / "db")) as database:
            database.execute("CREATE TABLE notes (text)")
        (place / "db").rename(place / ("d" * 255))
        (place / "pid").write_text(place.name)
    assert [found.where for found in pair.of_directories()] == ["pid"]


def test_tables_in_an_order_that_only_the_service_knows_are_compared_by_cells(pair: Pair) -> None:
    for place in pair.places:
        with closing(sqlite3.connect(place / "db")) as database, database:
            database.create_collation("backwards", lambda one, other: (one < other) - (one > other))
            for table, note in (("equal", ""), ("unequal", place.name)):
                database.execute(f"CREATE TABLE {table} (tag COLLATE backwards PRIMARY KEY, note) WITHOUT ROWID")
                database.executemany(f"INSERT INTO {table} VALUES (?, ?)", [("x", note), ("y", "")])
    assert [*map(str, pair.of_directories())] == ["db, table unequal, row 2, column note"]


def test_no_view_is_run_that_has_the_name_of_a_pragma(pair: Pair) -> None:
    """It might never end."""
    for place in pair.places:
        with closing(sqlite3.connect(place / "db")) as database:
            database.execute(f"CREATE VIEW pragma_user_version AS SELECT '{place.name}'")
    assert [found.is_in_bytes for found in pair.of_directories()] == [True]


def test_a_link_may_hold_a_text_that_is_too_long_for_a_name(pair: Pair) -> None:
    for place in pair.places:
        (place / "link").symlink_to("x" * 300)
        (place / "pid").write_text(place.name)
    assert [found.where for found in pair.of_directories()] == ["pid"]


# --- ignored places --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("pattern", ["/*/seen", f"/{'u' * 249}...{'p' * 250}"], ids=["whole", "as shown"])
def test_a_place_is_ignored_however_long_its_keys_are(pair: Pair, pattern: str) -> None:
    states = (json.dumps({"u" * 9000: {"seen": {"p" * 9000: n}}, "n": n}).encode() for n in (1, 2))
    assert [found.where for found in pair.of(*states, ignored=(pattern,))] == ["/n"]


@pytest.mark.parametrize(("second", "expected"), [("x", []), ("y", [ORDER])])
def test_ignored_values_that_are_swapped_are_no_other_order(pair: Pair, second: str, expected: list[str]) -> None:
    jobs = [{"op": "x", "ms": 1}, {"op": second, "ms": 2}]
    found = pair.of(json.dumps(jobs).encode(), json.dumps(jobs[::-1]).encode(), ignored=("/*/ms",))
    assert [place.at for place in found] == expected


def test_a_list_that_has_become_shorter_is_called_a_loss(tmp_path: Path) -> None:
    store = SnapshotStore(tmp_path, CLUSTER)
    given, back = made(store, 1, b'{"orders": [1], "tags": []}'), made(store, 2, b'{"orders": [], "tags": [1]}')
    told = what_happens(gravest_differences(given, back, tmp_path, ()))
    assert told == "loses entries of /orders; adds entries to /tags (its others are not compared)"


def test_a_few_lost_items_do_not_fill_the_summary(tmp_path: Path) -> None:
    store = SnapshotStore(tmp_path, CLUSTER)
    given = made(store, 1, json.dumps({"items": dict.fromkeys(range(10), "x"), "n": 1}).encode())
    told = what_happens(gravest_differences(given, made(store, 2, b'{"items": {}, "n": 2}'), tmp_path, ()))
    assert told == "loses /items/0 and at least 9 like it; changes /n"
