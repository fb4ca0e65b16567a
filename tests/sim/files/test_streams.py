"""Connections: in order and whole, or reset; held up by a link that is cut."""

import random
from collections.abc import Callable
from typing import Any

from outlive.sim.clock import TICK, Clock
from outlive.sim.files.streams import Line, Stream, connect


class End:
    """A process and its protocol, which takes down what happens to it."""

    def __init__(self, clock: Clock) -> None:
        self.seen: list[object] = []
        self.half_open = False
        self._clock = clock

    def happen(self, action: Callable[[], object]) -> None:
        action()

    def call_soon(self, callback: Callable[..., object], *args: Any) -> None:
        self._clock.after(0, lambda: callback(*args))

    def connection_made(self, stream: Stream) -> None:
        self.stream = stream
        self.seen.append("made")

    def data_received(self, data: bytes) -> None:
        self.seen.append(data)

    def eof_received(self) -> bool:
        self.seen.append("end")
        return self.half_open

    def connection_lost(self, error: Exception | None) -> None:
        self.seen.append(type(error))


class Pair:
    """Two ends, and what is between them."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.cut = False
        self.near, self.far = End(self.clock), End(self.clock)
        lines = [Line(self.clock, random.Random(1), (1, TICK), lambda: self.cut) for _ in range(2)]
        self.ends = connect(self.near, self.near, lines[0], self.far, self.far, lines[1])

    def ticks(self, count: int) -> None:
        self.clock.run_until(self.clock.now + count * TICK)


def test_all_comes_in_order_and_then_the_end() -> None:
    pair = Pair()
    for letter in (b"a", b"b", b"c"):
        pair.near.stream.write(letter)
    pair.near.stream.close()
    pair.ticks(10)
    assert pair.far.seen == ["made", b"a", b"b", b"c", "end", type(None)]
    assert pair.near.seen == ["made", type(None)]


def test_one_side_may_end_and_still_hear() -> None:
    pair = Pair()
    pair.far.half_open = True
    pair.near.stream.write_eof()
    pair.ticks(10)
    pair.far.stream.write(b"late")
    pair.ticks(10)
    assert pair.near.seen == ["made", b"late"]


def test_a_cut_link_holds_up_what_was_sent() -> None:
    pair = Pair()
    pair.cut = True
    pair.near.stream.write(b"a")
    pair.ticks(20)
    assert pair.far.seen == []
    pair.cut = False
    pair.ticks(10)
    assert pair.far.seen == ["made", b"a"]


def test_who_does_not_read_gets_it_later_but_loses_it_by_a_reset() -> None:
    for reset in (False, True):
        pair = Pair()
        pair.ticks(2)
        pair.far.stream.pause_reading()
        pair.near.stream.write(b"a")
        if reset:
            pair.near.stream.abort()
        pair.ticks(10)
        assert pair.far.seen == ["made", ConnectionResetError] if reset else ["made"]
        pair.far.stream.resume_reading()
        pair.ticks(1)
        assert (b"a" in pair.far.seen) is not reset


def test_a_process_that_dies_resets_its_peer_and_hears_nothing_more() -> None:
    pair = Pair()
    pair.ticks(2)
    pair.ends[1].reset()
    pair.near.stream.write(b"a")
    pair.ticks(10)
    assert pair.near.seen == ["made", ConnectionResetError]
    assert pair.far.seen == ["made"]


def test_who_writes_to_a_closed_end_is_reset() -> None:
    pair = Pair()
    pair.near.half_open = True
    pair.ticks(2)
    pair.far.stream.close()
    pair.ticks(2)
    pair.near.stream.write(b"a")
    pair.ticks(10)
    assert pair.near.seen == ["made", "end", ConnectionResetError]
