"""The `KeyValue` machine and the event history, without a group."""

import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik import Cursor
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, Compacted, ConfigError, FrameTooLarge, Rejected
from mosaik.machines import ApplyContext, KeyValue
from mosaik.machines.key_value import (
    Acquire,
    Compare,
    Delete,
    Get,
    Grant,
    Item,
    Put,
    Range,
    Renew,
    Revoke,
    Transaction,
)
from mosaik.machines.key_value.requests import Checkpoint, Withdraw
from mosaik.machines.key_value.sorted_items import SortedItems
from mosaik.state_machine.protocol.events import EventHistory, EventRequest
from tests.machines.key_value.calls import apply, query

KEYS = st.sampled_from(["a", "a/", "a/1", "a/2", "b", "é"])
VALUES = st.sampled_from([b"", b"x"])
LEASES = st.integers(1, 4)
CHANGES = (
    st.builds(Put, KEYS, VALUES)
    | st.builds(Put, KEYS, VALUES, ttl=st.just(5.0))
    | st.builds(Put, KEYS, VALUES, lease=LEASES)
    | st.builds(Delete, KEYS)
)
CONDITIONS = st.lists(
    st.builds(Compare, KEYS, st.just("value"), st.just("=="), VALUES), max_size=1
).map(tuple)
COMMANDS = (
    CHANGES
    | st.builds(Transaction, CONDITIONS, st.lists(CHANGES, max_size=3).map(tuple))
    | st.builds(Delete.prefix, KEYS)
    | st.just(Grant(5))
    | st.just(Acquire("lock", 5))
    | st.builds(Renew, LEASES)
    | st.builds(Revoke, LEASES)
)


class Model:
    """The keys and leases in plain containers."""

    def __init__(self) -> None:
        self.items: dict[str, tuple[bytes, int]] = {}
        self.leases: set[int] = set()
        self.last_lease = 0

    def apply(self, command: Any) -> None:
        if isinstance(command, Put | Delete) and not getattr(command, "end", ""):
            command = Transaction((), (command,))
        if isinstance(command, Transaction):
            self.transact(command)
        elif isinstance(command, Delete):
            self.items = {k: v for k, v in self.items.items() if not k.startswith(command.key)}
        elif isinstance(command, Grant | Acquire):
            self.last_lease += 1
            self.leases.add(self.last_lease)
        elif isinstance(command, Revoke) and command.lease in self.leases:
            self.leases.remove(command.lease)
            self.items = {k: v for k, v in self.items.items() if v[1] != command.lease}

    def transact(self, command: Any) -> None:
        if any(self.items.get(each.key, [None])[0] != each.operand for each in command.when):
            return
        if any(getattr(each, "lease", 0) not in {0, *self.leases} for each in command.then):
            return
        for change in command.then:
            self.items.pop(change.key, None)
            if isinstance(change, Put):
                self.last_lease += bool(change.ttl)
                self.items[change.key] = (
                    change.value,
                    self.last_lease if change.ttl else change.lease,
                )


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(st.lists(COMMANDS, min_size=10, max_size=30))
def test_store_matches_a_model_its_events_and_a_restored_replica(commands: list[Any]) -> None:
    machine, replica, model = KeyValue(), KeyValue(), Model()
    for index, command in enumerate(commands, 1):
        model.apply(command)
        for each in (machine, replica):
            with suppress(Rejected):
                apply(each, command, index)
        assert list(replica.snapshot()) == list(machine.snapshot())
        replica.restore(machine.snapshot())
    items = query(machine, Range.prefix("")).items
    assert [(item.key, (item.value, item.lease)) for item in items] == sorted(model.items.items())
    newest = {event.key: event for event in machine._store.history.read(EventRequest(), 0).events}
    assert {item.key: (item.value, item.revision) for item in items} == {
        key: (event.value, event.revision)
        for key, event in newest.items()
        if event.value is not None
    }
    timers = model.leases | {lease for _, lease in model.items.values() if lease}
    assert (
        machine._store.leases.timers.delays.keys()
        == replica._store.leases.timers.delays.keys()
        == timers
    )


@pytest.mark.slow
def test_sorted_items_match_a_dict_while_segments_split_and_empty() -> None:
    rng, items, model = random.Random(1), SortedItems(), dict[str, Item]()
    for put_rate in (0.9, 0.0, 0.5):
        snapshot, before = items.snapshot(), sorted(model)
        for revision in range(3000):
            key = str(rng.randrange(800))
            assert items.get(key) == model.get(key)
            if rng.random() < put_rate:
                old = model.get(key)
                created, version = (old.create_revision, old.version) if old else (revision, 0)
                model[key] = Item(key, b"", revision, 0, created, version + 1)
                assert items.put(key, b"", revision, 0) == old
            else:
                end = key + "\0" if revision % 1000 else max(key, str(rng.randrange(800)))
                gone = [model.pop(each) for each in sorted(model) if key <= each < end]
                assert items.count(key, end) == len(gone)
                assert items.remove(key, end) == gone
        assert [item.key for item in snapshot] == before
        assert list(items.scan("3", "z")) == [model[key] for key in sorted(model) if key >= "3"]
        assert len(items) == len(model)


def test_snapshot_is_not_affected_by_later_commands() -> None:
    machine, replica = KeyValue(), KeyValue()
    apply(machine, Put("a", b"1", ttl=5))
    expected, chunks = list(machine.snapshot()), machine.snapshot()
    apply(machine, Put("a", b"2"))
    replica.restore(chunks)
    assert list(replica.snapshot()) == expected


def test_restore_refuses_a_missing_or_surplus_chunk() -> None:
    machine = KeyValue()
    apply(machine, Put("a", b"1", ttl=5))
    chunks = list(machine.snapshot())
    for position in range(len(chunks)):
        with pytest.raises(CodecError):
            KeyValue().restore(chunks[:position] + chunks[position + 1 :])
    with pytest.raises(CodecError):
        KeyValue().restore([*chunks, chunks[-1]])


def test_page_ends_at_the_limit_the_size_or_the_prefix() -> None:
    machine = KeyValue()
    for key in ("a", "b", "b/1", "b/2", "c"):
        apply(machine, Put(key, bytes(300_000 if key == "b/1" else 1)))

    def read(request: Range) -> tuple[list[str], bool]:
        page = query(machine, request)
        return [item.key for item in page.items], page.more

    assert read(Range.prefix("b", limit=1)) == (["b"], True)
    assert read(Range.prefix("b")) == (["b", "b/1"], True)
    assert read(Range.prefix("b", keys_only=True)) == (["b", "b/1", "b/2"], False)
    assert read(Range("b/2", "c", limit=1)) == (["b/2"], False)


@pytest.mark.parametrize(
    ("create", "error", "message"),
    [
        (lambda: Put("é" * 2049, b""), FrameTooLarge, "4,098 bytes; the limit is 4,096"),
        (lambda: Put("a", bytes(2**21)), FrameTooLarge, "the limit is 1,572,864"),
        (lambda: Transaction(cast("Any", (Delete("a"),)), ()), ConfigError, "takes conditions"),
        (lambda: Transaction((), (Delete("a"),) * 129), FrameTooLarge, "the limit is 128"),
        (lambda: Transaction((), (Put("a", bytes(2**20)),) * 4), FrameTooLarge, "4,194,304"),
        (
            lambda: Transaction((), (Transaction((), (Delete("a"),) * 128),) * 8),
            FrameTooLarge,
            "1,032 parts",
        ),
        (
            lambda: Transaction((), (), (Transaction((), (Put("a", bytes(2**20)),)),) * 4),
            FrameTooLarge,
            "4,194,308 bytes",
        ),
        (
            lambda: Transaction((Compare("a", "value", "==", bytes(2**20)),) * 4),
            FrameTooLarge,
            "4,194,308",
        ),
        (lambda: Transaction((), (), cast("Any", (Get("a"),))), ConfigError, "`otherwise` takes"),
        (lambda: Put("", b""), ConfigError, "empty"),
        (lambda: Get("\U0010ff00"), ConfigError, "reserved"),
        (lambda: Put("a", b"", ttl=1, lease=1), ConfigError, "only one"),
        (lambda: Grant(float("nan")), ConfigError, "ttl must be from 0.1"),
        (lambda: Range("a", limit=-1), ConfigError, "0 or more"),
        (lambda: EventRequest(wait=61), ConfigError, "0 to 60"),
    ],
)
def test_invalid_request_is_refused_with_its_limit(
    create: Callable[[], object], error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        create()


def test_oversized_command_from_a_peer_is_not_decoded() -> None:
    encoded = Codec[Any](Any).encode(["Put", "k" * 5000, b""])
    with pytest.raises(CodecError, match="the limit is 4,096"):
        Codec[Any](KeyValue().command_type).decode(encoded)


def test_history_drops_a_revision_when_the_later_ones_reach_the_limit() -> None:
    history = EventHistory(max_bytes=10)
    for value in (b"1234", b"1234", b"1234"):
        history.append("k", value)
    assert history.compacted == 1
    history.append("k", bytes(100))
    history.append("k", b"1234")
    assert history.compacted == 3
    history.append("k", b"1234")
    assert history.compacted == 4


def test_default_history_follows_the_state_and_is_restored_as_it_is() -> None:
    machine, restored, value = KeyValue(), KeyValue(), bytes(1_000_000)

    def kept(each: KeyValue) -> int:
        return each._store.history.revision - each._store.history.compacted

    for keys, events in [(1, 3), (8, 5), (20, 15)]:
        for number in range(20):
            apply(machine, Put(chr(65 + number % keys), value))
        assert kept(machine) == events
    apply(machine, Delete("\0", "\0"))
    apply(machine, Put("H", value[:500_000]))
    for key in "ABCDEFGB":
        apply(machine, Put(key, value))
    apply(machine, Put("A", b""))
    restored.restore(machine.snapshot())
    for _ in range(2):
        assert kept(restored) == kept(machine)
        apply(machine, Put("z", b""))
        apply(restored, Put("z", b""))


def test_repeated_nonce_queues_once_and_is_withdrawn_after_a_restore() -> None:
    machine, restored = KeyValue(), KeyValue()
    assert apply(machine, Acquire("a", 5, nonce=7)) == apply(machine, Acquire("a", 5, nonce=7))
    restored.restore(machine.snapshot())
    assert [apply(restored, Withdraw(nonce)) for nonce in (0, 7, 7)] == [False, True, False]


def test_history_page_is_bounded_in_count_bytes_and_scanned_events() -> None:
    history = EventHistory()
    for number in range(6000):
        history.append("k", bytes(200_000 if number < 3 else 0))
    assert history.read(EventRequest(), 0).revision == 2
    assert history.read(EventRequest(), 3).revision == 1003
    assert history.read(EventRequest("other"), 0).revision == 5000


def test_new_cluster_with_a_slow_clock_continues_above_what_it_restored() -> None:
    machine = KeyValue()
    machine.on_new_cluster(ApplyContext(Cursor(1, 2), 9, b""), 9000)
    saved = apply(machine, Put("a", b""))
    machine.on_new_cluster(ApplyContext(Cursor(2, 5), 1, b""), 1000)
    with pytest.raises(Compacted):
        machine._store.history.after(saved)
    assert apply(machine, Put("a", b"")) > saved


def test_clusters_that_start_in_the_same_millisecond_grant_different_lease_ids() -> None:
    machines = KeyValue(), KeyValue()
    for checksum, machine in enumerate(machines):
        machine.on_new_cluster(ApplyContext(Cursor(1, 2), 9, b"", checksum), 9000)
    first, second = ({apply(each, Grant(5)) for _ in range(100)} for each in machines)
    assert first.isdisjoint(second)


def test_restored_history_of_a_volatile_cluster_is_complete_since_revision_0() -> None:
    machine, restored = KeyValue(), KeyValue()
    machine.on_new_cluster(ApplyContext(Cursor(1, 2), 9, b""), 9000)
    revision = apply(machine, Put("a", b""))
    restored.restore(machine.snapshot())
    assert [event.revision for event in restored._store.history.after(0)] == [revision]


def counted_after(*steps: tuple[Any, int]) -> KeyValue:
    """Grant lease 1 at index 1, and apply commands with their terms from index 2 on."""
    machine = KeyValue()
    for index, (command, term) in enumerate([(Grant(60), 1), *steps], 1):
        machine.apply(command, ApplyContext(Cursor(term, index), 0, b""))
    return machine


@pytest.mark.parametrize(
    ("steps", "elapsed"),
    [
        pytest.param([(Checkpoint(9, 2, 1), 1)], 4, id="same term"),
        pytest.param([(Checkpoint(9, 2, 1), 2)], 0, id="forwarded by a deposed leader"),
        pytest.param([(Checkpoint(9, 2, 1), 1), (Renew(1), 1)], 0, id="renewed afterwards"),
        pytest.param([(Checkpoint(9, 2, 1), 1), (Checkpoint(7, 2, 1), 1)], 4, id="overtaken"),
        pytest.param(
            [(Renew(1), 1), (Checkpoint(6, 2, 1), 1), (Checkpoint(9, 4, 1), 1)],
            0,
            id="read before the renewal was applied",
        ),
    ],
)
def test_checkpoint_counts_only_in_its_term_and_for_the_renewals_that_it_names(
    steps: list[tuple[Any, int]], elapsed: float
) -> None:
    machine, restored = counted_after((Checkpoint(5, 1, 1), 1), *steps), KeyValue()
    restored.restore(machine.snapshot())
    assert [each._store.leases.timers.elapsed(1) for each in (machine, restored)] == [elapsed] * 2


def test_new_cluster_starts_the_ttl_of_an_inherited_lease_again() -> None:
    machine = counted_after((Checkpoint(5, 1, 1), 1), (Checkpoint(50, 2, 1), 1))
    machine.on_new_cluster(ApplyContext(Cursor(2, 5), 9, b""), 9000)
    assert machine._store.leases.timers.elapsed(1) == 0
