"""What a partition remembers of evicted jobs, and what that costs."""

import tracemalloc
from hashlib import blake2b

import pytest

from amends.processors.model.state.header import Header, Job, RollbackDetails
from amends.processors.store.ended_jobs import EndedJobs, Ending
from amends.schemas.commands import Phase
from amends.schemas.rules.jobs import PLAIN_REMEMBERED_MS, RETURNED_NONE, Attempt

DAY_MS = 86_400_000


def finish(jobs, numbers, at_ms=0, phase=Phase.SUCCEEDED, result_offset=-1, is_revoked=False):
    job = Job(remember_for_ms=DAY_MS, result_offset=result_offset)
    rollback = RollbackDetails(is_revoked=is_revoked)
    for number in numbers:
        jobs.add(
            Header(f"job-{number}", 0, phase=phase, closed_at_ms=at_ms, job=job, rollback=rollback),
            at_ms,
        )
    return dict(jobs.changes())


def endings(jobs, numbers, at_ms=0):
    found = (jobs.find(f"job-{number}", None, at_ms) for number in numbers)
    return {each and each.attempt for each in found}


def restore(changelog):
    jobs = EndedJobs(1_000_000)
    for key, value in reversed(changelog.items()):
        jobs.restore(key, value)
    jobs.restored()
    return jobs


def test_the_latest_final_ending_counts_for_its_period():
    jobs = EndedJobs(1_000)
    finish(jobs, [1, 2])
    finish(jobs, [2], phase=Phase.COMPENSATED, is_revoked=True)
    finish(jobs, [3], phase=Phase.CLOSED_WITH_LOSS)
    finish(jobs, [4], phase=Phase.COMPENSATED)
    found = [jobs.find(f"job-{number}", None, DAY_MS - 1) for number in (1, 2, 3, 4)]
    assert found == [Ending(Attempt.SUCCEEDED), Ending(Attempt.REVOKED), Ending(Attempt.LEFT_EFFECT), None]
    assert endings(jobs, [1, 2, 3], DAY_MS) == {None}


def test_the_offsets_of_results_are_restored_and_displace_no_id():
    offsets = [(-1, RETURNED_NONE, number, 2**62 + number)[number % 4] for number in range(20_000)]
    jobs, without_results = EndedJobs(5_000), EndedJobs(5_000)
    changelog = {}
    for number, offset in enumerate(offsets):
        changelog |= finish(jobs, [number], result_offset=offset)
    finish(without_results, range(20_000))
    restored = restore(changelog)
    found = {number: each for number in range(20_000) if (each := restored.find(f"job-{number}", None, 0))}
    assert all(each == Ending(Attempt.SUCCEEDED, offsets[number]) for number, each in found.items())
    assert len(found) >= sum(without_results.find(f"job-{number}", None, 0) is not None for number in range(20_000))


def test_an_entry_of_release_0_9_is_read():
    digest = blake2b(b"job-1", digest_size=11).digest()
    for index, attempt in enumerate([Attempt.SUCCEEDED, Attempt.REVOKED, Attempt.LEFT_EFFECT]):
        page = {b"\x00ended\x00%d 0" % digest[0]: digest + bytes([index, 0, 0, 0, 9])}
        assert restore(page).find("job-1", None, 8_999) == Ending(attempt)


def test_plain_workflows_do_not_displace_jobs():
    jobs = EndedJobs(1_000)
    changelog = finish(jobs, range(100))
    for number in range(100, 20_000):
        jobs.add(Header(f"job-{number}", 0, phase=Phase.SUCCEEDED, job=Job(remember_for_ms=PLAIN_REMEMBERED_MS)), 0)
    restored = restore(changelog | dict(jobs.changes()))
    assert endings(restored, [*range(100), 19_999]) == {Attempt.SUCCEEDED}
    assert endings(restored, [100]) == {None}


def test_each_owner_continues_the_pages_and_deletes_the_expired_ones():
    changelog = {}
    for day in range(3):
        today = range(day * 10_000, (day + 1) * 10_000)
        changelog |= finish(restore(changelog), today, day * DAY_MS)
        assert endings(restore(changelog), today, day * DAY_MS) == {Attempt.SUCCEEDED}
    assert sum(len(page or b"") for page in changelog.values()) < 16 * 15_000


def test_the_limit_drops_the_oldest_ids_and_says_until_when_they_were_to_count():
    jobs = EndedJobs(5_000)
    finish(jobs, range(3_000))
    assert jobs.forgotten_until_ms == 0
    finish(jobs, range(3_000, 25_000))
    assert (endings(jobs, range(1_000)), endings(jobs, range(24_000, 25_000))) == ({None}, {Attempt.SUCCEEDED})
    assert jobs.forgotten_until_ms == DAY_MS


def test_an_id_costs_at_most_32_bytes():
    jobs = EndedJobs(1_000_000)
    tracemalloc.start()
    try:
        for first in range(0, 20_000, 100):
            finish(jobs, range(first, first + 100))
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/ended_jobs.py")])
    finally:
        tracemalloc.stop()
    assert 16 <= sum(each.size for each in held.traces) / 20_000 <= 32


def run_hours(ids_max, hours, short_share=0.0):
    """End 4,000 jobs an hour. They are remembered for 20 hours, and some only for two."""
    jobs = EndedJobs(ids_max)
    for number in range(hours * 4_000):
        at_ms, period_ms = number * 900, 7_200_000 if number % 10 < 10 * short_share else PLAIN_REMEMBERED_MS
        jobs.add(
            Header(f"job-{number}", 0, phase=Phase.SUCCEEDED, closed_at_ms=at_ms, job=Job(remember_for_ms=period_ms)),
            at_ms,
        )
    return jobs


@pytest.mark.parametrize("short_share", [0, 0.8])
def test_the_estimated_room_is_enough_for_the_longest_period_and_not_much_more(short_share):
    need = run_hours(40_000, 12, short_share).estimate_need_bytes(DAY_MS // 2) // 16
    assert 80_000 <= need <= 2 * 80_000
    jobs, now_ms = run_hours(need, 26, short_share), 26 * 3_600_000
    assert jobs.forgotten_until_ms <= now_ms
    assert jobs.estimate_need_bytes(now_ms) == 0


def test_one_batch_that_fits_well_asks_for_no_room():
    jobs = EndedJobs(50_000)
    finish(jobs, range(10_000))
    assert jobs.estimate_need_bytes(1_000) == 0
