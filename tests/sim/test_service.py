"""The model of a service, as a client of its HTTP sees it."""

import asyncio
import random

import pytest

from outlive.protocols.fields import HttpLimits
from outlive.protocols.responses import ResponseParser
from outlive.sim.clock import TICK, Clock, Transcript
from outlive.sim.invariants import Invariants, digests
from outlive.sim.loop import Loop
from outlive.sim.rules_paxos import PaxosRules
from outlive.sim.service import READ, WARM_UP_TICKS_MAX, Code, Handler, Program, State, Surroundings, cut, write_call
from outlive.sim.swarm import Fault, Faults
from outlive.types import Call, ReplicaId, founding

ME = ReplicaId(1)


def delivered(call: Call, index: int = 0) -> bytes:
    place = b"Outlive-Index: %d\r\n" % index if index else b""
    return b"%b%b\r\n%b" % (call.head, place, call.body)


class Bench(asyncio.Protocol):
    """A service, and its client on one connection."""

    def __init__(self, seed: int = 1, **rates: float) -> None:
        self.clock = Clock()
        self.faults = Faults(1, {Fault[name]: rate for name, rate in rates.items()})
        judge = Invariants(founding({}), PaxosRules)
        surroundings = Surroundings(self.clock, random.Random(seed), self.faults, judge, Transcript(self.clock), Code())
        self.deaths = 0
        self.program = Program(ME, State(), surroundings, self.died, lambda: True)
        loop = Loop(ME, self.clock, random.Random(1), 0.0, lambda *_: self.connection(), self.fail)  # type: ignore
        self.received = bytearray()
        self.lost = False
        self.wire = self.program.accept(loop, self)

    def connection(self) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return self.wire, self

    def fail(self, error: BaseException) -> None:
        raise error

    def died(self) -> None:
        self.deaths += 1

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True

    def ask(self, *requests: bytes) -> list[tuple[int, bytes]]:
        """Send requests in one go, and return the answers that came within two ticks."""
        parser = ResponseParser(HttpLimits())
        self.wire.write(b"".join(requests))
        self.clock.run_until(self.clock.now + 2 * TICK)
        for _ in requests:
            parser.expect(b"POST")
        answers = []
        outcome = parser.feed(bytes(self.received)) if self.received else None
        while outcome is not None:
            answers.append((outcome.status, outcome.body))
            outcome = parser.feed(b"") if len(answers) < len(requests) else None
        self.received.clear()
        return answers


def test_writes_are_executed_in_order_and_read_back() -> None:
    bench = Bench()
    writes = (delivered(write_call(number, Handler.WRITES), number) for number in (7, 12))
    assert bench.ask(*writes) == [(200, b"1"), (200, b"2")]
    assert bench.program.state.executed == [7, 12]
    assert bench.ask(delivered(READ)) == [(200, b"12 %b" % [*digests([7, 12])][-1].hex().encode())]


def test_a_write_that_raises_changes_nothing_but_the_place() -> None:
    bench = Bench(RAISES=0.0)
    assert bench.ask(delivered(write_call(7, Handler.RAISES), 3))[0][0] == 500
    assert (bench.program.state.index, bench.program.state.executed) == (3, [])
    assert bench.faults.hits[Fault.RAISES] == 1


@pytest.mark.parametrize(("fault", "told"), [("CLOSES", True), ("CLOSES_SILENTLY", False)])
def test_a_connection_may_be_closed_after_an_answer(fault: str, told: bool) -> None:
    bench = Bench(1, **{fault: 1.0})
    bench.wire.write(delivered(write_call(1, Handler.WRITES), 1) + delivered(write_call(2, Handler.WRITES), 2))
    bench.clock.run_until(2 * TICK)
    assert (b"Connection: close" in bench.received) == told
    assert bench.lost
    assert bench.program.state.executed == [1]


@pytest.mark.parametrize("handler", [Handler.CUTS_OFF, Handler.ENDS, Handler.HANGS])
def test_a_write_may_have_no_answer(handler: Handler) -> None:
    bench = Bench()
    assert bench.ask(delivered(write_call(1, handler), 1)) == []
    assert bench.lost == (handler is not Handler.HANGS)
    assert bench.program.alive == (handler is not Handler.ENDS)
    assert bench.program.stopped == (handler is Handler.HANGS)
    assert bench.program.state.executed == []


def test_an_answer_may_be_drawn_by_chance() -> None:
    answers = {Bench().ask(delivered(write_call(1, Handler.GUESSES), 1))[0] for _ in range(2)}
    bench = Bench()
    answers |= {*bench.ask(delivered(write_call(1, Handler.GUESSES), 1), delivered(write_call(2, Handler.GUESSES), 2))}
    assert len(answers) == 2
    assert bench.program.state.executed == []


def test_until_the_operator_mends_that() -> None:
    bench = Bench()
    bench.program.surroundings.code.is_chance_mended = True
    assert len({*bench.ask(*(delivered(write_call(n, Handler.GUESSES), n) for n in (1, 2)))}) == 1


def test_a_call_may_be_lost_whether_it_was_executed_or_not() -> None:
    executed = set()
    for seed in range(20):
        bench = Bench(seed, LOST_CALL=1.0)
        assert bench.ask(delivered(write_call(1, Handler.WRITES), 1)) == []
        assert bench.lost
        executed.add(len(bench.program.state.executed))
    assert executed == {0, 1}


def test_an_answer_may_break_off() -> None:
    bench = Bench(BROKEN_ANSWER=1.0)
    assert bench.ask(delivered(write_call(1, Handler.WRITES), 1)) == []
    assert bench.lost
    assert bench.program.state.executed == [1]


def test_one_copy_may_go_astray_and_says_that_it_has_written() -> None:
    bench = Bench(ASTRAY=1.0)
    assert bench.ask(delivered(write_call(1, Handler.WRITES), 1)) == [(200, b"0")]
    assert bench.program.state.executed == []


def test_a_service_that_warms_up_says_so() -> None:
    bench = Bench(WARM_UP=1.0)
    assert bench.ask(delivered(write_call(1, Handler.WRITES), 1))[0][0] == 503
    bench.clock.run_until(WARM_UP_TICKS_MAX * TICK)
    assert bench.ask(delivered(write_call(1, Handler.WRITES), 2)) == [(200, b"1")]
    assert bench.faults.hits[Fault.WARM_UP] == 1


def test_a_slow_call_takes_ticks() -> None:
    bench = Bench(SLOW_CALL=1.0)
    assert bench.ask(delivered(READ)) == []
    bench.clock.run_until(50 * TICK)
    assert bench.received


def test_a_dead_service_answers_nothing_and_its_connections_end() -> None:
    bench = Bench()
    bench.wire.write(delivered(READ))
    bench.program.kill()
    bench.program.kill()
    bench.clock.run_until(TICK)
    assert (bench.lost, len(bench.received), bench.deaths) == (True, 0, 1)


def test_a_request_is_taken_once_it_is_whole() -> None:
    whole = delivered(write_call(7, Handler.WRITES), 3)
    buffer = bytearray()
    for byte in whole[:-1]:
        buffer.append(byte)
        assert cut(buffer) is None
    buffer += whole[-1:] + b"GET"
    request = cut(buffer)
    assert request is not None
    assert (request.method, request.target, request.place, request.body) == (b"POST", b"/?writes", 3, b"7")
    assert buffer == b"GET"
