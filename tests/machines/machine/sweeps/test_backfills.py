"""A backfill visits each row that stays exactly once, and stops before one that raises."""

from random import Random

import pytest

from mosaik.errors import CodecError, ConfigError, Rejected, VersionNotInForce
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.machine.sweeps import store
from mosaik.machines.machine.sweeps.slices import PERIOD_MS
from mosaik.machines.machine.views.elements import Elements
from mosaik.testing import MachineHarness
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import (
    Edit,
    attribute,
    backfill,
    field,
    method,
    migration,
    release,
    version,
)

COUNT = backfill("row.cents += 1")
START = "self.context.start(Shop.each(), key='k', then=Shop.run('self.limit += 1'))"
CENTS = "''.join(str(it.cents) for it in self.orders.values())"
CONTAINERS: dict[str, Edit] = {
    "dict": ("Order] = {}", "Order] = {}"),
    "Table": ("dict[str, Order] = {}", "Table[str, Order]"),
}


def filled(*changes: Edit, rows: int = 5) -> Harness:
    harness: Harness = MachineHarness(release(*changes))
    run(harness, f"self.orders = {{f'{{it:03}}': Order(0) for it in range({rows})}}")
    return harness


def own_rows(harness: Harness) -> list[str]:
    heads = harness.machine._mosaik_runner.rows.heads
    return [name for name in heads if name.startswith((store.SWEEPS, store.KEYS_PREFIX))]


@pytest.mark.slow
@pytest.mark.parametrize("container", CONTAINERS)
def test_row_that_stays_is_visited_once_whatever_commands_do(container: str) -> None:
    spare = attribute("spare: dict[str, Order] = {}")
    harness, random = filled(COUNT, spare, CONTAINERS[container], rows=60), Random(1)
    staying = {*harness.machine.orders}
    run(harness, START)
    while harness.machine.limit == 10:
        harness.run_backfills(rows=random.randint(1, 3))
        key = random.choice(sorted(staying))
        statement = random.choice(
            [
                f"self.orders[{key!r}] = self.orders.pop({key!r})",
                f"self.orders[{key + 'x'!r}] = Order(0)",
                f"del self.orders[{key!r}]",
                "self.orders.popitem(); self.orders['new'] = Order(0)",
                "self.orders = dict(reversed([*self.orders.items()]))",
                "self.spare, self.orders = self.orders, __import__('copy').deepcopy(self.orders)",
            ]
        )
        run(harness, statement)
        staying &= {*harness.machine.orders}
        if not random.randrange(8):
            harness.restart()
    orders = harness.machine.orders
    assert len(staying) > 30
    assert {orders[key].cents for key in staying} == {1}
    assert max(each.cents for each in orders.values()) == 1
    assert not own_rows(harness)


@pytest.mark.parametrize("container", CONTAINERS)
def test_backfill_ends_although_it_adds_and_removes_rows(container: str) -> None:
    harness = filled(
        backfill("self.orders['x' + key] = self.orders.pop(key)"), CONTAINERS[container]
    )
    run(harness, START)
    harness.run_backfills()
    assert [*harness.machine.orders] == [f"x00{it}" for it in range(5)]


@pytest.mark.parametrize("default", ["{}", "{'a': Order(0), 'b': Order(0)}"])
def test_backfill_visits_a_default_and_then_runs_its_command(default: str) -> None:
    harness: Harness = MachineHarness(release(COUNT, ("Order] = {}", f"Order] = {default}")))
    run(harness, START)
    harness.advance(1)
    assert read(harness, f"{CENTS}, self.limit") == repr(("1" * default.count("Order"), 11))


@pytest.mark.slow_variants
@pytest.mark.parametrize("error", [KeyError, Rejected])
def test_row_that_raises_stops_the_backfill_before_it(error: type[Exception]) -> None:
    raising = backfill(f"row.cents += 1\n        if key == '003': raise {error.__name__}('no')")
    harness = filled(raising, ("import IndexOf", "import Rejected, IndexOf"))
    run(harness, START)
    for _ in range(2):
        with pytest.raises(error):
            harness.run_backfills()
        assert read(harness, f"{CENTS}, self.limit") == "('11100', 10)"
    ((_, sweep),) = store.sweeps_in(harness.machine._mosaik_runner.rows)
    assert sweep.fault == f"it raised {error.__name__} at Shop.orders['003']"
    harness.restart(release(COUNT))
    harness.run_backfills()
    assert read(harness, f"{CENTS}, self.limit") == "('11111', 11)"


def test_copy_of_the_keys_ignores_later_writes() -> None:
    rows = Collection(is_indexed=True)
    rows.put(0, "a", 1)
    keys = rows.fork_keys()
    rows.put(0, "b", 2)
    assert [*keys.after(None)] == [(0, "a", None)]


def test_slice_that_exceeds_an_entry_is_repeated_with_fewer_rows() -> None:
    harness = filled(field("note: str = ''"), backfill("row.note = 'x' * (4 << 20)"))
    run(harness, START)
    harness.run_backfills()
    assert harness.machine.limit == 11


def test_key_in_use_is_refused_until_it_is_cancelled() -> None:
    harness = filled(COUNT)
    run(harness, START)
    harness.run_backfills(rows=2)
    for statement in START, "self.schedule(Shop.run(''), after=1, key='k')":
        with pytest.raises(ConfigError, match="is in use"):
            run(harness, statement)
    run(harness, f"self.cancel('k'); self.orders['new'] = Order(0); {START}")
    harness.run_backfills()
    assert read(harness, f"{CENTS}, self.limit") == "('221111', 11)"


def test_backfill_that_cancels_itself_ends_without_its_command() -> None:
    harness = filled(backfill("row.cents += 1; key == '001' and self.cancel('k')"))
    run(harness, START)
    harness.run_backfills()
    assert read(harness, f"{CENTS}, self.limit") == "('11000', 10)"
    assert not own_rows(harness)


def test_inner_command_that_raises_starts_no_backfill() -> None:
    harness = filled(COUNT)
    run(harness, f"try: self.run({START + '; 1 / 0'!r})\nexcept ZeroDivisionError: pass")
    assert not own_rows(harness)


def test_each_row_gets_its_own_arguments() -> None:
    argument = "row: Order)", "row: Order, seen: list[int] = [])"
    harness = filled(backfill("seen.append(1); row.cents = len(seen)"), argument)
    run(harness, START)
    harness.run_backfills()
    assert read(harness, CENTS) == "'11111'"


@pytest.mark.parametrize(
    "statement",
    [
        "self.context.start(Shop.run(''), key='k')",
        "self.context.start(Shop.each, key='k')",
        "self.context.start(Shop.each(), key='k', then=Shop.each())",
        "self.schedule(Shop.each(), after=1, key='k')",
    ],
)
def test_backfill_and_command_cannot_stand_for_each_other(statement: str) -> None:
    harness = filled(COUNT)
    with pytest.raises(CodecError, match="@backfill"):
        run(harness, statement)
    with pytest.raises(CodecError, match=r"context\.start"):
        harness.execute(harness.machine.__class__.each())


def test_returned_row_is_refused() -> None:
    harness = filled(backfill("return Order(1)"))
    run(harness, START)
    with pytest.raises(CodecError, match=r"assign self\.orders\[key\]"):
        harness.run_backfills()


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (("over='orders'", "over='limit'"), "There are: orders"),
        (("(over='orders')", ""), "over="),
        (("key: str, ", ""), "a key and a row"),
    ],
)
def test_invalid_declaration_is_refused(edit: Edit, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        release(COUNT, edit)


def test_new_backfill_waits_for_all_members() -> None:
    harness = filled()
    harness.restart(release(COUNT), rollout=True)
    with pytest.raises(VersionNotInForce):
        run(harness, START)


def test_code_must_keep_a_running_backfill_and_its_command() -> None:
    harness = filled(COUNT, method("done"))
    run(harness, "self.context.start(Shop.each(), key='k', then=Shop.done())")
    for kept in COUNT, method("done"):
        with pytest.raises(ConfigError, match="the timer 'k'"):
            harness.restart(release(kept))


@pytest.mark.parametrize("versions", [(2, 3), (3,)])
def test_migration_sees_the_whole_backfill_of_the_one_before(versions: tuple[int, ...]) -> None:
    harness = filled()
    steps = migration(
        f"{START} if version == 2 else setattr(self, 'seen', {CENTS} + str(self.limit))"
    )
    for each in versions:
        harness.restart(release(COUNT, steps, attribute("seen: str = ''"), version(each)))
        harness.upgrade()
    assert harness.machine.seen == "1111111"


FAX, RETIRED_FAX = field("fax: int = 0"), field("fax: Annotated[int, Retired()] = 0")
COPY_FAX = backfill("row.cents = row.fax")


def test_retirement_waits_for_a_backfill_that_may_read_the_field() -> None:
    harness = filled(FAX, COPY_FAX)
    run(harness, f"self.orders['004'].fax = 7; {START}")
    harness.restart(release(RETIRED_FAX, COPY_FAX))
    assert read(harness, CENTS) == "'00007'"


def test_migration_cannot_start_a_backfill_and_retire_a_field() -> None:
    harness = filled(FAX)
    harness.restart(release(RETIRED_FAX, COPY_FAX, migration(START), version(2)))
    with pytest.raises(ConfigError, match=r"Order\.fax is retired.* before the backfill each"):
        harness.upgrade()


@pytest.mark.slow
def test_backfill_that_needs_the_release_which_waits_for_it_names_the_way_out() -> None:
    harness = filled(COUNT)
    run(harness, START)
    later = release(FAX, version(2), backfill("row.fax = 1"))
    harness.restart(later)
    with pytest.raises(VersionNotInForce):
        harness.upgrade()
    ((_, sweep),) = store.sweeps_in(harness.machine._mosaik_runner.rows)
    assert "run the previous one" in sweep.fault
    harness.restart(release(COUNT))
    harness.run_backfills()
    harness.restart(later)
    harness.upgrade()
    assert read(harness, CENTS) == "'11111'"


def test_many_backfills_share_the_time_of_one() -> None:
    harness = filled(COUNT, CONTAINERS["Table"])
    harness.machine._mosaik_runner.pace.seconds = 1e-12  # Each slice uses all its time.
    run(harness, "for it in '1234': self.context.start(Shop.each(), key=it)")
    harness.advance(0.001)
    timers = harness.machine._mosaik_runner.timers()
    assert [it.due_ms - harness.time_ms for it in timers] == [4 * PERIOD_MS] * 4


def test_backfill_over_a_table_does_not_inherit_the_keys_of_a_cancelled_one() -> None:
    head = "@backfill(over='sums')\n    def other(self, key: int, row: int) -> None:"
    other = "    @query\n", f"    {head}\n        self.sums[key] += 1\n\n    @query\n"
    harness = filled(COUNT, attribute("sums: Table[int, int] = {1: 0, 2: 0}"), other)
    run(harness, START)
    harness.run_backfills(rows=2)
    run(harness, "self.cancel('k'); self.context.start(Shop.other(), key='k')")
    harness.run_backfills()
    assert harness.machine.sums == {1: 1, 2: 1}


def test_slice_keeps_its_writes_instead_of_undoing_them(monkeypatch: pytest.MonkeyPatch) -> None:
    index = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
    harness = filled(COUNT, index, CONTAINERS["Table"])
    run(harness, START)
    with monkeypatch.context() as patch:
        patch.setattr(Elements, "_undo", None)
        harness.run_backfills()
    assert read(harness, CENTS) == "'11111'"
    assert [*harness.machine.by] == [(1, f"00{it}") for it in range(5)]
