"""A write that does not come from the running command raises, and nothing mutable is shared."""

import copy
import dataclasses
import json
import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import Any

import pytest

from mosaik import Machine, Table, command
from mosaik.errors import ConfigError
from mosaik.machines.machine.base import runner_of
from mosaik.testing import MachineHarness
from tests.machines.machine.evaluation.replicas import Replicas, Scripted
from tests.machines.machine.programs.steps import Account, Gauge, Ledger, on_thread
from tests.support.members import SERVING, Members

CONTAINERS: list[Any] = [
    [2, 1],
    bytearray(b"\2\1"),
    deque([2, 1], maxlen=5),
    {2, 1},
    {1: 2, 3: 4},
    OrderedDict({1: 2, 3: 4}),
    defaultdict[int, int](int, {1: 2}),
    Counter({1: 2}),
    Table({1: 2}),
]
#: Each method of a container is tried with each of these.
ARGUMENTS: list[tuple[Any, ...]] = [(), (0,), (1,), (1, 5), (5, 5), ({1: 9},), ({1, 9},), (b"a",)]


@pytest.mark.parametrize("container", CONTAINERS, ids=lambda it: type(it).__name__)
def test_no_method_modifies_a_container_of_a_joined_instance(container: Any) -> None:
    read = Replicas(it=(Any, [container])).machine.it[0]
    refused = 0
    for name in {*dir(container)} - {"__init__", "__setattr__", "__delattr__", "__class__"}:
        for arguments in ARGUMENTS:
            try:
                getattr(read, name)(*arguments)
            except Exception as error:
                refused += "only a command can modify" in str(error)
            assert (read, [*read]) == (container, [*container]), name
    assert refused


@pytest.mark.parametrize("container", CONTAINERS, ids=lambda it: type(it).__name__)
def test_container_of_a_joined_instance_reads_and_copies_as_the_real_one(container: Any) -> None:
    read = Replicas(it=(Any, container)).machine.it
    assert repr(read) == repr(container)
    for own in read.copy(), copy.copy(read), copy.deepcopy(read), pickle.loads(pickle.dumps(read)):
        assert (type(own), own) == (type(container), container)


def test_attribute_of_a_joined_instance_can_be_json_and_an_argument() -> None:
    ledger = MachineHarness(Ledger)
    ledger.execute(Ledger.run(["self.journal[0].notes.append(5)"]))
    (account,) = ledger.machine.journal
    assert json.dumps(account.notes) == json.dumps(dataclasses.asdict(account)["notes"]) == "[5]"
    ledger.execute(Ledger.run(["held.notes.append(6); self.closed[0] = held"], account))
    assert ledger.machine.closed[0].notes == [5, 6]
    with pytest.raises(ConfigError, match=r"Ledger\.groups is replicated"):
        ledger.machine.groups[1].append(1)


def test_command_of_a_joined_instance_raises_even_if_it_was_bound_before() -> None:
    keep = (ledger := Ledger()).keep
    keep()
    runner: Any = runner_of(ledger)
    runner.join(print, print)
    with pytest.raises(ConfigError, match=r"as in execute\(Ledger\.keep\(\.\.\.\)\)"):
        keep()


def filled() -> Replicas:
    return Replicas(a=(dict[int, Account], {1: Account()}), b=(int, 0))


def fails(prepare: Callable[[Any], Callable[[], object]]) -> None:
    """Require that a command and a migration fail if they pass this work to a pool and ignore its error."""

    def body(machine: Any) -> None:
        on_thread(prepare(machine))

    assert "another thread" in str(filled().run(body).error)
    with pytest.raises(ConfigError, match="another thread"):
        filled().prepare(body)


def test_refused_write_fails_the_run() -> None:
    fails(lambda it: lambda: it.a.clear())
    fails(lambda it: lambda: setattr(it, "b", 1))
    fails(lambda it: lambda: it.emit("a"))
    fails(lambda it: it.write)


def test_modified_record_fails_the_run() -> None:
    fails(lambda it: lambda: setattr(it.a[1], "cents", 1))


def test_write_to_a_view_fails_the_run() -> None:
    fails(lambda it: it.a.clear)


def test_pool_may_modify_the_records_that_the_command_gives_it() -> None:
    replicas = filled()

    def note(account: Account) -> None:
        account.notes.append(1)

    def body(machine: Any) -> None:
        with ThreadPoolExecutor(2) as pool:
            pool.map(note, machine.a.values())

    replicas.changes(body)
    assert replicas.machine.a[1].notes == [1]


def test_copy_of_the_machine_in_a_command_has_its_timers_and_can_run_commands() -> None:
    replicas = filled()

    def body(machine: Any) -> None:
        machine.a[2] = Account()
        machine.schedule(Scripted.write(), after=1, key="new")
        for other in copy.copy(machine), copy.deepcopy(machine):
            restored = type(machine)()
            restored.restore(other.snapshot())
            assert [*restored.a] == [1, 2]
            assert [it.key for it in restored._mosaik_runner.timers()] == ["new"]

    replicas.changes(body)
    assert "cannot call snapshot()" in str(replicas.run("self.snapshot()").error)


def test_default_cannot_be_modified_through_the_class() -> None:
    with pytest.raises(ConfigError, match="journal is only the default"):
        Ledger.journal.clear()
    Ledger.journal[0].cents = 9
    assert Ledger.journal == type("Derived", (Ledger,), {})().journal == [Account(3)]


def test_calls_share_no_default_that_is_mutable_and_has_a_hash() -> None:
    class Meter(Machine, name="meter"):
        @command
        def raise_level(self, gauge: Gauge = Gauge(0)) -> int:  # noqa: B008
            gauge.level += 1
            return gauge.level

    call: Any = Meter.raise_level()
    call.gauge.level = 5
    assert Meter().raise_level() == Meter().raise_level() == 1
    assert MachineHarness(Meter).execute(Meter.raise_level()) == 1


@dataclasses.dataclass(frozen=True)
class Text:
    text: str

    @cached_property
    def words(self) -> list[str]:
        return self.text.split()


def test_results_do_not_share_what_a_frozen_record_caches() -> None:
    replicas = Replicas(a=(dict[int, Text], {}))
    replicas.changes(lambda it: it.a.update({1: Text("a b")}))
    replicas.read(lambda it: it.a[1]).words.clear()
    assert replicas.read(lambda it: it.a[1].words) == ["a", "b"]


async def test_reset_and_restore_are_refused_on_the_instance_of_a_group(members: Members) -> None:
    ledger, empty = Ledger(), [*Ledger().snapshot()]
    member = await members.start(SERVING, machine=ledger)
    await member.group.execute(Ledger.run(["self.journal[0].cents = 7"]))
    for call in ledger.reset, lambda: ledger.restore(empty):
        with pytest.raises(ConfigError, match="would bypass the log"):
            call()
    assert ledger.journal[0].cents == 7
    copy.deepcopy(ledger).reset()


def test_command_may_read_a_default_on_the_class_unless_a_record_in_it_could_change() -> None:
    replicas = Replicas(a=(dict[int, list[int]], {1: [2]}), b=(list[Account], [Account()]))
    replicas.changes("self.a.clear()")
    replicas.changes(lambda it: setattr(it, "a", copy.deepcopy(it.__class__.a)))
    assert replicas.machine.a == {1: [2]}
    for code in ("type(self).a[1].append(3)", "type(self).b[0].cents = 1"):
        assert "only the default" in str(replicas.run(code).error)


def test_threads_share_no_copy_while_a_command_runs() -> None:
    seen: list[int] = []

    def body(machine: Any) -> None:
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            held = other.submit(lambda: machine.a[1]).result()
            one.submit(lambda: setattr(machine.a[1], "cents", 9)).result()
            seen.extend((held.cents, one.submit(lambda: machine.a[1].cents).result()))

    assert "another thread" in str(filled().run(body).error)
    assert seen == [Account().cents] * 2
