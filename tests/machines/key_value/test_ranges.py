"""Keys, ranges, transactions, chosen lease ids and the quota of `KeyValue`, without a group."""

import random
from operator import attrgetter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik import Cursor
from mosaik.coordination import Key
from mosaik.coordination.ranges import finish_outcome, finish_page
from mosaik.machines import ApplyContext, KeyValue
from mosaik.machines.key_value import (
    Acquire,
    Compact,
    Delete,
    Get,
    GetLease,
    GetLeases,
    Grant,
    Item,
    Page,
    Put,
    Range,
    Renew,
    Revoke,
    SetQuota,
    Transaction,
    in_range,
    key_from_bytes,
    key_to_bytes,
    prefix_range,
    reads,
    sorted_items,
    transactions,
)
from mosaik.state_machine.protocol.events import INTERNAL, MAX_PAGE_BYTES, EventRequest
from mosaik.state_machine.protocol.internals import internals_of
from tests.machines.key_value.calls import KEYS, apply, query, refusal, restored

RAW = st.lists(
    st.sampled_from(
        [b"\0", b"a", b"\xc3", b"\xa9", b"\xff", INTERNAL.encode(), b"\xf4\x8f\xbf\xbf"]
    ),
    min_size=1,
    max_size=4,
).map(b"".join)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(RAW, RAW)
def test_any_bytes_are_a_key_and_keep_their_order(first: bytes, second: bytes) -> None:
    key, other = key_from_bytes(first), key_from_bytes(second)
    assert key_to_bytes(Get(key).key) == first
    assert INTERNAL not in key
    assert in_range(key, other, "\0") == (first >= second)
    assert in_range(key, *prefix_range(other)) == first.startswith(second)


class World:
    """A store under random writes, with a plain copy of every state that it has had."""

    def __init__(self) -> None:
        self.rng, self.machine = random.Random(1), KeyValue()
        self.states: list[dict[str, Item]] = [{}, {}]

    def change(self, state: dict[str, Item]) -> Put | Delete:
        """Return a random change, and make it in ``state``."""
        key, revision = self.rng.choice(KEYS), len(self.states)
        if self.rng.random() < 0.15:
            end = self.rng.choice(["", *KEYS])
            for each in [each for each in state if in_range(each, key, end)]:
                del state[each]
            return Delete(key, end, with_previous=True)
        old, value = state.get(key), self.rng.randbytes(1)
        created, version = (old.create_revision, old.version) if old else (revision, 0)
        state[key] = Item(key, value, revision, 0, created, version + 1)
        return Put(key, value, with_previous=True)

    def commit(self, state: dict[str, Item], operations: list[Any]) -> Any:
        outcome = apply(self.machine, Transaction(then=tuple(operations)))
        if outcome.revision == len(self.states):
            self.states.append(state)
        return outcome

    async def read_after_a_write(self, request: Range) -> Page:
        state = self.states[-1].copy()
        self.commit(state, [self.change(state)])
        page: Page = query(self.machine, request)
        return page

    def range(self) -> Range:
        rng, newest = self.rng, len(self.states) - 1
        return Range(
            rng.choice(KEYS[:3]),
            rng.choice(["", "\0", "\0", *KEYS]),
            revision=rng.choice([0, 0, max(1, newest - rng.randrange(20))]),
            limit=rng.choice([0, 0, 1, 2, 3]),
            keys_only=rng.random() < 0.3,
            count_only=rng.random() < 0.1,
            sort_by=rng.choice(["key", "key", "value", "version"]),
            descending=rng.random() < 0.3,
            max_create_revision=rng.choice([0, 0, max(0, newest - 5)]),
        )

    def expected(self, request: Range, current: dict[str, Item]) -> tuple[list[Any], bool, int]:
        state = self.states[request.revision] if request.revision else current
        keys = [key for key in state if in_range(key, request.key, request.end)]
        items = [state[key] for key in sorted(keys, key=key_to_bytes)]
        if request.count_only:
            return [], False, len(keys)
        if request.max_create_revision:
            items = [it for it in items if it.create_revision <= request.max_create_revision]
        if request.sort_by != "key":
            items.sort(key=attrgetter(request.sort_by), reverse=request.descending)
        elif request.descending:
            items.reverse()
        rows = [(it.key, b"" if request.keys_only else it.value, it.version) for it in items]
        return rows[: request.limit or None], 0 < request.limit < len(rows), len(keys)


def summary(page: Any) -> tuple[list[Any], bool, int]:
    return [(it.key, it.value, it.version) for it in page.items], page.more, page.count


@pytest.mark.slow
async def test_read_in_steps_sees_one_state_despite_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "MAX_PAGE_ITEMS", 2)
    monkeypatch.setattr(reads, "MAX_SCANNED", 3)
    monkeypatch.setattr(transactions, "MAX_PAGE_ITEMS", 2)
    monkeypatch.setattr(sorted_items, "_MAX_SEGMENT", 2)
    world = World()
    for round_ in range(300):
        if round_ % 100 == 99:
            world.machine = restored(world.machine)
        if round_ % 50 == 0:
            apply(world.machine, Acquire(f"lock {round_}", 5))
            world.states.append(world.states[-1])
        request = world.range()
        expected = world.expected(request, world.states[-1])
        page = await finish_page(world.read_after_a_write, query(world.machine, request))
        assert summary(page) == expected, request

        state, operations, results = world.states[-1].copy(), list[Any](), list[Any]()
        for _ in range(3):
            before = state.copy()
            operations += [change := world.change(state), request := world.range()]
            previous = world.expected(Range(change.key, getattr(change, "end", "")), before)
            results += [previous, world.expected(request, state)]
        outcome = await finish_outcome(world.read_after_a_write, world.commit(state, operations))
        assert [*map(summary, outcome.results)] == results, operations


def test_transaction_takes_one_revision_and_nested_conditions_see_the_state_before() -> None:
    machine = KeyValue()
    inner = Transaction((Key("a").exists,), (Put("b", b"wrong"),), (Put("b", b""), Range("a")))
    outcome = apply(machine, Transaction(then=(Range("a"), Put("a", b"1"), inner)))
    assert [each.revision for each in (*outcome.results, outcome)] == [1, 2, 2, 2]
    assert not outcome.results[2]
    assert outcome.get("a") == Item("a", b"1", 2, 0, 2, 1)
    assert apply(machine, Transaction(then=(Delete("c"),))).revision == 2


def test_condition_holds_for_every_key_and_never_for_a_missing_value() -> None:
    machine = KeyValue()
    for key in ("a/1", "a/2", "a/2"):
        apply(machine, Put(key, b"x"))
    keys, missing = Key("a/", prefix=True), Key("b")
    true = [keys.value == b"x", keys.version >= 1, keys.revision <= 4, missing.lease == 0]
    false = [keys.version == 1, keys.create_revision < 3, missing.value != b"x", missing.exists]
    outcomes = [bool(apply(machine, Transaction((each,)))) for each in true + false]
    assert outcomes == [True] * 4 + [False] * 4
    with pytest.raises(TypeError, match="list each one"):
        _ = 1 < keys.version < 5


def test_impossible_operation_rejects_the_whole_transaction() -> None:
    machine = KeyValue()
    cases: list[tuple[Put | Range, str]] = [
        (Put("b", b"", lease=7), "lease_not_found"),
        (Put("b", b"", keep_value=True), "key_not_found"),
        (Range("a", revision=2), "future_revision"),
    ]
    for operation, reason in cases:
        nested = Transaction(then=(operation,))
        assert refusal(machine, Transaction(then=(Put("a", b""), nested))) == reason


def test_put_keeps_the_value_or_the_ttl() -> None:
    machine = KeyValue()
    apply(machine, Put("a", b"1", ttl=5))
    apply(machine, Put("a", b"2", keep_lease=True))
    assert query(machine, GetLease(1, after="")).keys == ("a",)
    apply(machine, Put("a", b"", keep_value=True))
    assert query(machine, Get("a")) == Item("a", b"2", 4, 0, 2, 3)
    assert query(machine, GetLease(1)) is None


def test_compaction_keeps_its_revision_and_survives_a_restore() -> None:
    machine = KeyValue()
    for value in (b"2", b"3", b"4"):
        apply(machine, Put("a", value))
    assert apply(machine, Compact(3)) == 4
    machine = restored(machine)
    assert query(machine, Range("a", revision=3)).items[0].value == b"3"
    assert machine.usage.oldest == 3
    requests = Range("a", revision=2), Compact(3), Compact(5)
    assert [refusal(machine, it) for it in requests] == ["compacted"] * 2 + ["future_revision"]


def test_chosen_lease_id_never_matches_a_generated_one() -> None:
    machine = KeyValue()
    machine.on_new_cluster(ApplyContext(Cursor(1, 2), 9, b""), 0)
    ended = apply(machine, Grant(5))
    apply(machine, Revoke(ended))
    machine = restored(machine)
    assert refusal(machine, Grant(5, ended)) == "lease_exists"
    # Its chooser could revoke it late, when the id has gone to a lock.
    assert refusal(machine, Grant(5, ended + 1)) == "lease_exists"
    assert [apply(machine, Grant(5, id)) for id in (-1, 1, 1 << 62)] == [-1, 1, 1 << 62]
    assert refusal(machine, Grant(5, -1)) == "lease_exists"
    assert apply(machine, Grant(5)) == ended + 1
    assert query(machine, GetLeases(after=-1)).ids == (1, ended + 1, 1 << 62)
    assert apply(machine, Renew(-1)) == 5


def test_large_revision_has_a_small_result_and_outlives_later_writes() -> None:
    machine = KeyValue(history_events=10)
    lease = apply(machine, Grant(5))
    for number in range(1500):
        apply(machine, Put(f"k{number:04}", bytes(500), lease=lease))
    since = machine.usage.revision
    outcome = apply(machine, Transaction(then=(Range.prefix("k"),) * 128))
    assert sum(len(page.items) for page in outcome.results) * 500 < MAX_PAGE_BYTES
    apply(machine, Revoke(lease))
    apply(machine, Put("later", b""))
    history = internals_of(restored(machine)).event_history
    assert history is not None
    request, keys = EventRequest("k", since=since, details=True), list[str]()
    while (page := history.read(request, request.since or 0)).events:
        assert len(page.events) * 500 < MAX_PAGE_BYTES
        keys += [event.key for event in page.events]
        request = page.next_request(request)
    assert keys == [f"k{number:04}" for number in range(1500)]


def test_full_store_refuses_to_grow_and_accepts_the_rest() -> None:
    machine = KeyValue()
    lease = apply(machine, Grant(5))
    apply(machine, SetQuota(2000))
    apply(machine, Put("a", b"1"))
    apply(machine, Put("large", bytes(2000)))
    replica = restored(machine)
    assert replica.usage == machine.usage
    growing: list[Any] = [
        Put("b", b""),
        Put("a", b"12"),
        Put("a", b"1", ttl=5),
        Grant(5),
        Acquire("lock", 5),
    ]
    growing.append(Transaction(then=(Delete("a"), Put("b", b""))))
    assert {refusal(replica, each) for each in growing} == {"quota"}
    assert not apply(replica, Transaction((Key("b").exists,), (Put("b", b"1"),)))
    for command in (Put("a", b"2"), Renew(lease), Delete("large"), Put("b", b""), Revoke(lease)):
        assert apply(replica, command)
    apply(replica, Delete("\0", "\0"))
    assert replica.usage.size == 0


@pytest.mark.parametrize("key", KEYS)
def test_read_of_one_key_without_options_equals_the_general_read(key: str) -> None:
    machine = KeyValue()
    for each in KEYS[::2]:
        apply(machine, Put(each, b"value"))
    both = Range(key), Range(key, limit=1)
    assert query(machine, both[0]) == query(machine, both[1])
    for change in (Put(key, b"pending"), Delete(key)):
        _, short, general = apply(machine, Transaction(then=(change, *both))).results
        assert short == general
