"""The rules of the queue, without a network or a clock."""

import pytest
from jobs import KEEP_SECONDS, MAX_ATTEMPTS, Channel, Expired, Jobs

from mosaik.testing import MachineHarness, check_machine


def take(queue: MachineHarness[Jobs]) -> tuple[int, int] | None:
    job = queue.execute(Jobs.take(30))
    return None if job is None else (job.id, job.attempt)


def test_jobs_run_by_priority_and_then_in_order() -> None:
    queue = MachineHarness(Jobs)
    for priority in (0, 5, 0, 5):
        queue.execute(Jobs.submit(Channel.EMAIL, "hello", priority))
    assert [take(queue) for _ in range(5)] == [(2, 1), (4, 1), (1, 1), (3, 1), None]


def test_attempt_that_timed_out_cannot_finish_the_job() -> None:
    queue = MachineHarness(Jobs)
    queue.execute(Jobs.submit(Channel.EMAIL, "hello", 0))
    assert take(queue) == (1, 1)
    queue.advance(30)
    assert take(queue) is None
    queue.advance(1)
    assert take(queue) == (1, 2)
    with pytest.raises(Expired):
        queue.execute(Jobs.finish(1, 1))
    queue.execute(Jobs.finish(1, 2))
    queue.advance(60)
    assert take(queue) is None


def test_failing_job_backs_off_until_it_is_given_up() -> None:
    queue = MachineHarness(Jobs)
    queue.execute(Jobs.submit(Channel.EMAIL, "hello", 0))
    for attempt in range(1, MAX_ATTEMPTS + 1):
        assert take(queue) == (1, attempt)
        queue.execute(Jobs.fail(1, attempt, "refused"))
        queue.advance(2 ** (attempt - 1) - 0.5)
        assert take(queue) is None
        queue.advance(0.5)
    assert queue.machine.jobs[1].state == "dead"
    queue.advance(KEEP_SECONDS)
    assert queue.query(Jobs.job(1)) is None


def test_generated_commands_keep_exactly_the_ready_jobs_in_the_table() -> None:
    def invariant(queue: Jobs) -> bool:
        ready = [(-job.priority, job.id) for job in queue.jobs.values() if job.state == "ready"]
        return list(queue.ready) == sorted(ready)

    check_machine(Jobs, invariant=invariant, examples=100)
