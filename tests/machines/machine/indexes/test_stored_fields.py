"""Keeping an index up to date decodes no row that the command has read, and misses no change."""

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated

import pytest

from mosaik import IndexOf, Machine, Rejected, Table, command
from mosaik.machines.machine.cells import CellCodec
from mosaik.testing import MachineHarness


@dataclass
class Job:
    queue: str | None
    tags: list[str]
    priority: int = 0


class Jobs(Machine, name="jobs"):
    jobs: Table[int, Job]
    by_queue: Annotated[Table[tuple[str, int], int], IndexOf("jobs", "queue", skip_none=True)]
    by_tag: Annotated[Table[tuple[str, int], int], IndexOf("jobs", "tags")]

    @command
    def fill(self) -> None:
        self.jobs.update({key: Job("a", ["x"]) for key in range(3)})

    @command
    def run(self, statements: str) -> None:
        exec(statements, globals(), {"self": self, "jobs": self.jobs})

    @command
    def fail(self) -> None:
        self.jobs[1].queue = "undone"
        assert ("undone", 1) in self.by_queue
        raise Rejected


def fail(machine: Jobs) -> None:
    with suppress(Rejected):
        machine.fail()


def moved(job: Job) -> Job:
    return replace(job, queue="b")


CHANGES = [
    "jobs[1].priority += 1",
    "jobs[1].queue = 'b'",
    "jobs[1].queue = None",
    "jobs[1].tags.append('y')",
    "jobs[1].tags[0] = 'y'",
    "jobs[1] = moved(jobs[1])",
    "jobs[1] = jobs.pop(1)",
    "jobs[4] = jobs.pop(1)",
    "jobs[0].queue = 'b'; jobs[1].priority += 1",
    "jobs[0].queue = 'b'; jobs[0], jobs[1] = jobs[1], jobs[0]",
    "job = jobs[1]; job.queue = 'b'; len(self.by_queue); job.queue = 'a'",
    "fail(self); jobs[1].priority += 1",
]


@pytest.mark.parametrize("before", ["", "len(self.by_queue); len(self.by_tag); "])
@pytest.mark.parametrize("change", CHANGES)
def test_changed_row_is_decoded_once(monkeypatch, before, change):
    harness = MachineHarness(Jobs)
    harness.execute(Jobs.fill())
    decoded, decode = [], CellCodec.decode_sized

    def counting(*arguments):
        result = decode(*arguments)
        decoded.append(type(result[0]))
        return result

    with monkeypatch.context() as patch:
        patch.setattr(CellCodec, "decode_sized", counting)
        harness.execute(Jobs.run(before + change))
    # An undone inner command drops the records that it has decoded.
    assert 1 <= decoded.count(Job) <= 1 + ("jobs[0]" in change or "fail" in change)
    jobs = harness.machine.jobs.items()
    assert harness.machine.by_queue == {(it.queue, key): key for key, it in jobs if it.queue}
    assert harness.machine.by_tag == {(tag, key): key for key, it in jobs for tag in it.tags}
