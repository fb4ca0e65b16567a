"""When a sample read is taken for the cause of the service's ends."""

from structlog.testing import capture_logs

from outlive import limits
from outlive.replica.fatal_reads import HELD_BACK, SOON_SECONDS, FatalReads

REPORT, STOCK = b"GET /report HTTP/1.1", b"GET /stock HTTP/1.1"


def end_after(reads: FatalReads, *lines: bytes, times: int = 1) -> None:
    for _ in range(times):
        for line in lines:
            reads.sending(line)
        reads.service_failed()


def test_a_read_is_held_back_until_a_client_sends_it_and_then_one_end_is_enough() -> None:
    reads = FatalReads()
    end_after(reads, REPORT, times=limits.DEATHS_MAX - 1)
    assert not reads.is_held_back(REPORT)
    end_after(reads, REPORT, STOCK)
    assert (reads.is_held_back(REPORT), reads.is_held_back(STOCK)) == (True, False)
    reads.let_through(REPORT)
    assert not reads.is_held_back(REPORT)
    end_after(reads, REPORT)
    assert reads.is_held_back(REPORT)


def test_the_log_names_a_read_that_is_held_back() -> None:
    with capture_logs() as logs:
        end_after(FatalReads(), REPORT, times=limits.DEATHS_MAX)
    assert [(line["event"], line["reads"]) for line in logs] == [(HELD_BACK, "GET /report")]


def test_ends_do_not_add_up_if_the_service_outlives_the_read_in_between() -> None:
    now = [0.0]
    reads = FatalReads(lambda: now[0])
    for _ in range(2):
        end_after(reads, STOCK, times=limits.DEATHS_MAX - 1)
        for _ in range(3):
            reads.sending(STOCK)
            now[0] += SOON_SECONDS / 2
    reads.service_failed()
    assert not reads.is_held_back(STOCK)
