"""The rows of `MachineHarness.machine` refuse an edit, and otherwise act as the real records."""

import copy
import pickle
from dataclasses import dataclass, field

import attrs
import msgspec
import pytest
from pydantic import BaseModel

from mosaik import ConfigError, Machine, Table, command
from mosaik.testing import MachineHarness

SUBCLASSES = []


@dataclass
class Plain:
    state: str = "queued"
    tags: list[str] = field(default_factory=list)

    def __init_subclass__(cls):
        SUBCLASSES.append(cls)


@dataclass(slots=True)
class Slotted:
    state: str = "queued"


@attrs.define
class Defined:
    state: str = "queued"


class Packed(msgspec.Struct, tag=True):
    state: str = "queued"

    def __post_init__(self):
        assert type(self.state) is str


class Model(BaseModel):
    state: str = "queued"


@dataclass(frozen=True)
class Holder[T]:
    job: T


@pytest.fixture(params=[Plain, Slotted, Defined, Packed, Model])
def cls(request):
    return request.param


@pytest.fixture
def harness(cls):
    class Jobs(Machine, name="jobs"):
        jobs: dict[int, cls] = {}
        table: Table[int, cls]
        held: tuple[Holder[cls], ...] = ()
        last: cls | None = None

        @command
        def put(self, number: int, job: cls) -> None:
            self.jobs[number] = job
            self.last, self.table[number] = copy.deepcopy(job), copy.deepcopy(job)
            self.held = (Holder(copy.deepcopy(job)),)

    harness = MachineHarness(Jobs)
    for number in range(10):  # Many records are copied in another way.
        harness.execute(Jobs.put(number, cls()))
    return harness


@pytest.mark.slow_variants
def test_edit_of_a_record_raises(harness, cls):
    machine = harness.machine
    for job in machine.jobs[1], machine.table[1], machine.held[0].job, machine.last:
        with pytest.raises(ConfigError, match="only a command can change its state"):
            job.state = "running"
        with pytest.raises(ConfigError):
            del job.state
        assert job == cls()
    assert not SUBCLASSES


@pytest.mark.slow_variants
def test_record_acts_as_the_real_one(harness, cls):
    job = harness.machine.jobs[1]
    assert isinstance(job, cls)
    assert cls() == job != cls(state="done")
    assert job == harness.machine.jobs[2]
    assert repr(job) == repr(cls())
    assert harness.machine.jobs == dict.fromkeys(range(10), cls())
    assert copy.replace(job, state="done") == cls(state="done")
    harness.execute(type(harness.machine).put(10, job))
    assert harness.machine.jobs[10] == cls()


@pytest.mark.parametrize("cls", [Model])
def test_model_keeps_its_methods(harness):
    job = harness.machine.jobs[1]
    assert job.model_dump() == {"state": "queued"}
    assert job.model_copy(update={"state": "done"}, deep=True) == Model(state="done")


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "take", [copy.copy, copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))]
)
def test_copy_of_a_record_is_ordinary(harness, cls, take):
    job = take(harness.machine.jobs[1])
    job.state = "running"
    assert (type(job), job) == (cls, cls(state="running"))


@dataclass
class Other:
    state: str = "queued"


class OtherPacked(msgspec.Struct, tag=True):
    pass


@pytest.mark.slow_variants
def test_record_can_be_passed_as_a_member_of_a_union(harness, cls):
    other = OtherPacked if cls is Packed else Other

    class Echo(Machine, name="echo"):
        @command
        def echo(self, jobs: list[cls | other], ratio: float) -> list[cls | other]:
            return jobs

    # With a NaN, the codec compares each part with what would arrive.
    call = Echo.echo([harness.machine.jobs[1]], float("nan"))
    assert MachineHarness(Echo).execute(call) == [cls()]
