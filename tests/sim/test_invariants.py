"""Each invariant of the judge, broken by hand. `planted` breaks them by broken cores, drivers and applications."""

import dataclasses

import pytest
from tests.sim.court import B1, B2, FOUNDING, R1, R2, R3, R4, Court, X, Y, batch_of, breaks, members

from outlive.consensus.messages import Learned
from outlive.consensus.paxos.messages import Accept, Accepted, Heartbeat, Prepare, Promise
from outlive.sim.disk import Image
from outlive.sim.invariants import digests
from outlive.storage.manifest import Facts
from outlive.types import NOOP, Ballot, Base, Batch, Slot, Vote, founding


@pytest.fixture
def court() -> Court:
    return Court()


OK = (200, b"1")
"""What the service answers."""


def holding(*batches: Batch) -> Image:
    return Image(votes={slot: Vote(B1, batch) for slot, batch in enumerate(batches, 1)})


def test_a_lawful_run_passes(court: Court) -> None:
    judge = court.judge
    judge.on_send(R1, Prepare(B1, 1))
    court.persist(R1, B1)
    judge.on_send(R1, Promise(B1, 0, ()))
    judge.on_leader(R1, 1, B1)
    judge.on_leader(R1, 1, B1)
    judge.on_send(R1, Accept(B1, 1, X, 0))
    court.choose()
    judge.executed.add(7)
    judge.on_send(R2, Accepted(B1, 1))
    judge.on_send(R2, Heartbeat(B1, 0, 0))
    judge.on_written(7, 1, OK, 0)
    judge.on_barrier(R2, judge.observed, 1)
    judge.on_deliver(R2, 1, X)
    court.persist(R1, B1, chosen=1)
    judge.on_send(R1, Learned(1, (Vote(B1, X),), 1))
    court.persist(R3, B1, [(1, Vote(B1, X))], chosen=1)
    judge.on_deliver(R3, 1, X)
    judge.on_end(dict.fromkeys((R1, R2, R3), holding(X)))
    assert judge.elections == 1


# --- the disk --------------------------------------------------------------------------------------------------------


def test_promises_are_kept(court: Court) -> None:
    court.persist(R1, B2)
    breaks("promises are kept", lambda: court.persist(R1, B1))


def test_the_chosen_prefix_never_shrinks(court: Court) -> None:
    court.choose()
    court.persist(R1, B1, chosen=1)
    breaks("the chosen prefix never shrinks", lambda: court.persist(R1, B1, chosen=0))


def test_the_chosen_prefix_is_on_disk(court: Court) -> None:
    court.choose()
    breaks("the chosen prefix is on disk", lambda: court.persist(R3, B1, chosen=1))
    breaks("the chosen prefix is on disk", lambda: court.persist(R3, B1, [(1, Vote(B1, Y))], chosen=1))
    breaks("the chosen prefix is on disk", lambda: court.persist(R1, B1, [(2, Vote(B1, Y))], chosen=2))


def test_the_membership_kept_is_that_of_the_prefix(court: Court) -> None:
    court.choose(batch=members(1, 2).batch())
    court.persist(R1, B1, membership=FOUNDING)
    court.persist(R1, B1, chosen=1, membership=members(1, 2))
    court.persist(R4, B1, membership=founding({}))
    stale = "the membership kept is that of the prefix"
    breaks(stale, lambda: court.persist(R1, B1, chosen=1, membership=FOUNDING))


def test_only_the_chosen_is_trimmed(court: Court) -> None:
    court.choose()
    court.persist(R1, B1, chosen=1, base=Base(1, 1, B1))
    breaks("only the chosen is trimmed", lambda: court.persist(R2, B1, base=Base(1, 1, B1)))


def test_only_chosen_values_are_taught(court: Court) -> None:
    court.choose()
    breaks("only chosen values are taught", lambda: court.judge.on_send(R1, Learned(1, (Vote(B1, Y),), 1)))
    breaks("only chosen values are taught", lambda: court.judge.on_send(R1, Learned(2, (Vote(B1, X),), 1)))


# --- leaders and deliveries ------------------------------------------------------------------------------------------


def test_one_leader_per_ballot_over_all_lives(court: Court) -> None:
    court.judge.on_leader(R1, 1, B1)
    breaks("one leader per ballot", lambda: court.judge.on_leader(R1, 2, B1))
    breaks("one leader per ballot", lambda: court.judge.on_leader(R2, 1, B1))


def test_deliveries_are_durable_at_a_quorum(court: Court) -> None:
    court.persist(R1, B1, [(1, Vote(B1, X))])
    court.persist(R2, B1, [(1, Vote(B1, Y))])
    breaks("deliveries are durable at a quorum", lambda: court.judge.on_deliver(R1, 1, X))


def test_only_the_disks_of_voters_count(court: Court) -> None:
    court.persist(R1, B1, [(1, Vote(B1, X))])
    court.persist(R4, B1, [(1, Vote(B1, X))])
    breaks("deliveries are durable at a quorum", lambda: court.judge.on_deliver(R1, 1, X))


def test_one_value_per_slot(court: Court) -> None:
    court.choose()
    breaks("one value per slot", lambda: court.judge.on_deliver(R2, 1, Y))


@pytest.mark.parametrize("slot", [1, 3])
def test_deliveries_have_no_gaps_and_no_repetitions(court: Court, slot: Slot) -> None:
    court.choose()
    breaks("deliveries have no gaps", lambda: court.judge.on_deliver(R1, slot, X))


def test_a_restarted_replica_delivers_what_its_disk_does_not_know_to_be_chosen(court: Court) -> None:
    court.choose()
    court.judge.on_boot(R1, Image())
    court.judge.on_deliver(R1, 1, X)
    court.persist(R1, B1, chosen=1)
    court.judge.on_boot(R1, Image(chosen=1))
    breaks("deliveries have no gaps", lambda: court.judge.on_deliver(R1, 1, X))


def test_nothing_is_invented(court: Court) -> None:
    breaks("nothing is invented", lambda: court.choose(batch=batch_of(9)))


@pytest.mark.parametrize("batch", [Batch(2, X.payload), Batch(1, b"12345")])
def test_batches_are_whole(court: Court, batch: Batch) -> None:
    breaks("batches are whole", lambda: court.choose(batch=batch))


# --- members ---------------------------------------------------------------------------------------------------------


def test_members_come_and_go_one_at_a_time(court: Court) -> None:
    court.choose(1, members(1, 2, 3, learners=(4,), last_id=4).batch())
    court.choose(2, members(1, 2, 3, 4, version=2, last_id=4).batch())
    last = members(1, 2, 4, version=3, last_id=4).batch()
    court.persist(R3, B1, [(3, Vote(B1, last))])
    court.choose(3, last)
    assert court.judge.membership == members(1, 2, 4, version=3, last_id=4)
    assert court.judge.membership_at(3).voters == (1, 2, 3, 4)
    assert court.judge.membership_at(0) == FOUNDING


@pytest.mark.parametrize("wrong", [members(1, 2, version=2), members(1), members(1, 2, 4, last_id=4)])
def test_one_change_at_a_time(court: Court, wrong: object) -> None:
    breaks("one change at a time", lambda: court.choose(batch=wrong.batch()))  # type: ignore[attr-defined]


def test_ids_are_never_given_again(court: Court) -> None:
    court.choose(1, members(1, 2).batch())
    again = members(1, 2, 3, version=2).batch()
    breaks("ids are never given again", lambda: court.choose(2, again))


def test_somebody_votes(court: Court) -> None:
    court.choose(1, members(1, 2).batch())
    court.choose(2, members(1, version=2).batch())
    breaks("somebody votes", lambda: court.choose(3, members(version=3).batch()))


def test_refused_changes_do_not_happen_unless_they_are_asked_for_again(court: Court) -> None:
    court.judge.on_change_refused(R3, comes=False)
    breaks("refused changes do not happen", lambda: court.choose(batch=members(1, 2).batch()))
    court = Court()
    court.judge.on_change_refused(R3, comes=False)
    court.judge.on_change_asked(R3, comes=False)
    court.choose(batch=members(1, 2).batch())


def test_unlawful_changes_are_refused(court: Court) -> None:
    court.judge.on_unlawful("a change", "no")
    breaks("unlawful changes are refused", lambda: court.judge.on_unlawful("a change", ""))


def test_every_quorum_holds_what_is_chosen(court: Court) -> None:
    court.choose(1)
    court.choose(2, members(2, 3).batch())
    court.persist(R3, B1, [(2, Vote(B1, members(2, 3).batch()))])
    alone = members(3, version=2).batch()
    court.persist(R3, B1, [(3, Vote(B1, alone))])
    breaks("every quorum holds what is chosen", lambda: court.choose(3, alone))


# --- snapshots -------------------------------------------------------------------------------------------------------


def test_snapshots_know_their_place_and_the_members(court: Court) -> None:
    court.choose()
    facts = Facts(Base(1, 1, B1), FOUNDING, 0, b"digest", True, 0)
    court.judge.on_snapshot(R1, facts)
    for invariant, other in (
        ("snapshots know their place", Facts(Base(1, 2, B1), FOUNDING, 0, b"digest", True, 0)),
        ("snapshots know their place", Facts(Base(2, 1, B1), FOUNDING, 0, b"digest", True, 0)),
        ("snapshots hold the membership", Facts(Base(1, 1, B1), founding({}), 0, b"digest", True, 0)),
    ):
        breaks(invariant, lambda other=other: court.judge.on_snapshot(R2, other))  # type: ignore[misc]


def test_an_installed_snapshot_takes_the_place_of_deliveries(court: Court) -> None:
    court.choose()
    base = Base(1, 1, B1)
    court.judge.on_install(R3, base)
    court.persist(R3, B1, chosen=1, base=base)
    breaks("deliveries have no gaps", lambda: court.judge.on_install(R3, base))


# --- clients and the end ---------------------------------------------------------------------------------------------


def test_reads_see_every_answered_write_and_every_answered_read(court: Court) -> None:
    judge, before = court.judge, court.judge.served
    court.choose()
    judge.on_written(7, 1, OK, 0)
    breaks("reads are linearizable", lambda: judge.on_barrier(R2, judge.observed, 0))
    breaks("reads are linearizable", lambda: judge.on_read(judge.served, 0, b""))
    judge.on_read(judge.served, 2, b"")
    breaks("reads are linearizable", lambda: judge.on_read(judge.served, 1, b""))
    judge.on_barrier(R2, before, 0)
    judge.on_read(before, 0, b"")


def test_a_write_sees_all_that_clients_were_served_before(court: Court) -> None:
    court.judge.on_written(7, 2, OK, 1)
    breaks("writes are linearizable", lambda: court.judge.on_written(8, 2, OK, 2))


def test_a_write_that_was_set_aside_is_behind_the_service_and_not_in_it(court: Court) -> None:
    court.judge.on_written(7, 5, (502, b"set aside"), 0)
    court.judge.on_read(court.judge.served, 4, b"")
    court.judge.on_histories({R1: []})
    breaks("answers are those of the history", lambda: court.judge.on_histories({R1: [7]}))


def test_clients_were_told_the_one_history_that_all_copies_hold(court: Court) -> None:
    judge = court.judge
    judge.on_written(7, 2, (200, b"1"), 0)
    judge.on_written(8, 3, (200, b"2"), 0)
    judge.on_written(9, 4, (502, b'"code":"bad_upstream"'), 0)
    judge.on_histories({R1: [7, 8], R2: [7, 8]})
    judge.on_histories({R1: [7, 8, 9]})
    breaks("copies end equal", lambda: judge.on_histories({R1: [7, 8, 9], R2: [7, 8]}))
    breaks("each write is in once", lambda: judge.on_histories({R1: [7, 8, 7]}))
    breaks("answers are those of the history", lambda: judge.on_histories({R1: [7]}))
    breaks("answers are those of the history", lambda: judge.on_histories({R1: [8, 7]}))
    judge.on_written(10, 1, (200, b"3"), 0)
    breaks("the history has the order of the log", lambda: judge.on_histories({R1: [7, 8, 10]}))


def test_reads_show_states_of_that_history(court: Court) -> None:
    for digest in digests([7, 8]):
        court.judge.on_read(0, 0, digest)
    court.judge.on_histories({R1: [7, 8, 9]})
    breaks("reads show states of the history", lambda: court.judge.on_histories({R1: [7, 9]}))


def test_something_is_chosen(court: Court) -> None:
    breaks("something is executed", lambda: court.judge.on_end({}))
    court.choose(batch=NOOP)
    breaks("something is executed", lambda: court.judge.on_end({}))


def test_logs_end_equal_behind_their_bases(court: Court) -> None:
    court.choose()
    court.judge.executed.add(7)
    trimmed = dataclasses.replace(Image(), base=Base(1, 1, Ballot(1, R1)))
    court.judge.on_end({R1: holding(X), R2: trimmed})
    breaks("logs end equal", lambda: court.judge.on_end({R1: holding(X), R3: Image()}))
