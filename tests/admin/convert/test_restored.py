"""What a group of mosaik 0.12.0 had is still there after its backups were converted and restored."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any, Final

import pytest

import mosaik.machines
from mosaik import Client, Network
from mosaik.admin.convert import choice, log, old_formats, spec, tags, times
from mosaik.collections import Cell, Dict, OpenOptions, PriorityQueue, Set, Vec
from mosaik.coordination import watch
from mosaik.encoding.codec import Codec
from mosaik.encoding.wire_type import extended
from mosaik.errors import (
    CommandFailed,
    Compacted,
    GroupTerminated,
    IdempotencyConflict,
    MosaikError,
    OutcomeUnknown,
    Rejected,
    ResultUnavailable,
)
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.machines.machine.sweeps import planning
from mosaik.replica.apply.versions.deferral import Deferrals
from mosaik.schema.spec import contents_of
from tests.admin.convert.machines import (
    ALONE,
    DELAY,
    ITEM,
    LOOKALIKE,
    NETWORK,
    NIGHT,
    TIMES,
    TWO_TIMES,
    Booking,
    Diary,
    Event,
    Kind,
    Kiosk,
    Position,
    Receipt,
    SecondLedger,
    Shop,
    Sold,
    SoldOut,
    Taken,
    expected_notes,
    key_of,
)
from tests.admin.convert.support import (
    THREE,
    AnyGroup,
    acknowledged,
    convert_and_restore,
    join,
    restored_node,
)
from tests.planting import Bug, bug, edits, replaces

#: A plain machine gets a zoned time as its instant, in both releases.
NIGHT_IN_UTC: Final = NIGHT.astimezone(UTC)


async def check_writes(*members: str) -> None:
    convert_and_restore(*members)
    known = acknowledged()
    async with restored_node(are_timers_due=False) as network:
        shop = await join(network, "shop", Shop(), THREE)
        kv = await join(network, "kv", KeyValue(), THREE)
        assert known.orders.keys() <= (await shop.query(Shop.indexed())).keys()
        for number, revision in known.puts.items():
            item = await kv.query(Get(str(number)))
            assert item is not None
            assert item.revision == revision
            repeated = await kv.execute(Put(str(number), b"value"), idempotency_key=str(number))
            assert repeated.result == revision
        # The callers of the other writes never learned the outcome, and repeat them too.
        for number in range(known.sent):
            placed = await shop.execute(Shop.place(number, NIGHT), idempotency_key=str(number))
            first = Receipt(known.orders.get(number, placed.result.count), TIMES["second 02:30"])
            assert repr(placed.result) == repr(first)
        assert await shop.query(Shop.count()) == known.sent


@pytest.mark.slow_variants
@pytest.mark.parametrize("members", ["sqlite lmdb", "sqlite rocksdb"])
async def test_any_majority_keeps_acknowledged_writes_and_their_results(members: str) -> None:
    await check_writes(*members.split())


async def open_shop(shop: AnyGroup) -> list[tuple[str, str]]:
    """Let all timers and tasks run, and return what they have noted."""
    await shop.execute(Shop.open())
    assert await shop.tasks.release()
    await shop.tasks.retry(state="failed")
    for timer in await shop.timers.list(limit=100):
        await shop.timers.retry(timer.key)
    for _ in range(50):
        if not (await shop.timers.list() or await shop.tasks.list()):
            break
        await asyncio.sleep(0.1)
    return sorted(await shop.query(Shop.all_notes()))


async def check_timers_and_tasks() -> None:
    convert_and_restore("sqlite", "lmdb", "rocksdb")
    async with restored_node() as network:
        shop = await join(network, "shop", Shop(), THREE)
        assert len(await shop.tasks.list(state="failed")) == 4
        assert await open_shop(shop) == expected_notes()
        assert (await shop.query(Shop.indexed()))[0].stamp == repr(NIGHT)


async def test_each_timer_and_task_runs_once_with_its_zone() -> None:
    await check_timers_and_tasks()


async def check_settings() -> None:
    convert_and_restore("lmdb", "rocksdb")
    async with restored_node(are_timers_due=False) as network:
        shop = await join(network, "shop", Shop(), THREE)
        assert (shop.settings.read_lease, shop.settings.max_voters) == (0.25, THREE.max_voters)
        assert shop.settings.max_idempotency_keys == 9000
        for name in "early", "late":
            key = key_of("shop").issue(name, role="write")
            client = Client(NETWORK, bootstrap=network.addresses, key=key, machine=Shop())
            with pytest.raises(MosaikError, match="revoked"):
                await client.connect()
            await client.close()
        with pytest.raises(CommandFailed):
            await shop.execute(Shop.note_if_open("", NIGHT), idempotency_key="failed")
        await shop.execute(Shop.open())
        await shop.execute(Shop.note_if_open("", NIGHT), idempotency_key="failed")


@pytest.mark.slow
async def test_settings_and_revocations_stay_and_a_failure_has_used_no_key() -> None:
    await check_settings()


@pytest.mark.slow
async def test_empty_member_fetches_the_converted_state() -> None:
    convert_and_restore("lmdb", "rocksdb")
    async with restored_node(are_timers_due=False) as network:
        first = await join(network, "shop", Shop(), THREE)
        async with Network(NETWORK, data_dir="second", bootstrap=network.addresses) as other:
            second = await join(other, "shop", Shop(), THREE)
            assert await second.query(Shop.indexed()) == await first.query(Shop.indexed())
            assert await second.timers.list() == await first.timers.list()


def encoded_default(of: Any, value: object) -> bytes:
    return Codec[Any](extended(of)).encode_canonical(value, keep_zones=True)


async def check_diary() -> None:
    snapshot = convert_and_restore("diary").logs[0].header.snapshot
    assert snapshot is not None
    recorded = contents_of(snapshot.metadata.machine)
    deleted = recorded.history.deleted_arguments["note"]["deleted"].slot.retired
    assert deleted is not None
    assert deleted.default == encoded_default(datetime, NIGHT)
    assert recorded.defaults.arguments["note.added"] == encoded_default(
        frozenset[datetime], TWO_TIMES
    )
    async with restored_node() as network:
        diary = await join(network, "diary", Diary())
        for key in "early", "late":
            assert (await diary.execute(Diary.keep(), idempotency_key=key)).result == ITEM
        with pytest.raises(Taken) as taken:
            await diary.execute(Diary.take(), idempotency_key="take")
        assert taken.value.by == ITEM
        events = [Event("own"), mosaik.machines.Event(1, "of mosaik", "")]
        assert await diary.query(Diary.read()) == (sorted(map(repr, TWO_TIMES)), 2 * events)


async def test_recorded_defaults_and_namesakes_of_mosaiks_classes_keep_their_meaning() -> None:
    await check_diary()


async def check_kiosk() -> None:
    convert_and_restore("kiosk")
    async with restored_node() as network:
        kiosk = await join(network, "kiosk", Kiosk())
        tea, sold = Position("tea"), Sold("tea", Kind.SOLD)
        for key, call in ("early", Kiosk.sell(tea, 1, DELAY)), ("late", Kiosk.sell(tea, 10)):
            assert (await kiosk.execute(call, idempotency_key=key)).result == sold
            with pytest.raises(Rejected) as raised:
                await kiosk.execute(
                    Kiosk.sell(Position("sold out"), 1), idempotency_key=f"{key} out"
                )
            assert isinstance(raised.value, SoldOut)
            assert (raised.value.sku, raised.value.until) == ("sold out", None)
        while await kiosk.timers.list():
            await asyncio.sleep(0.1)
        assert await kiosk.query(Kiosk.total()) == 111
        with pytest.raises(Compacted):
            await anext(watch(kiosk, since=1))
        next_event = asyncio.ensure_future(anext(watch(kiosk, type=Sold)))
        await asyncio.sleep(1)
        await kiosk.execute(Kiosk.sell(tea, 1))
        assert (await next_event).value == sold


async def test_results_rejections_and_a_deleted_field_keep_their_meaning() -> None:
    await check_kiosk()


async def test_plain_machine_without_snapshots_replays_the_same_commands() -> None:
    convert_and_restore("ledger")
    async with restored_node() as network:
        ledger = await join(network, "ledger", SecondLedger())
        repeated = await ledger.execute(Booking(NIGHT, LOOKALIKE), idempotency_key="first")
        assert repeated.result == [Booking(NIGHT_IN_UTC, LOOKALIKE)]
        assert [each.text for each in await ledger.query(None)] == [LOOKALIKE, "migrated", "second"]
        assert ledger.settings.read_lease == 0.25


@pytest.mark.slow
async def test_purged_group_keeps_its_keys_and_only_the_later_results() -> None:
    convert_and_restore("purged")
    async with restored_node() as network:
        shop = await join(network, "purged", Shop())
        with pytest.raises(OutcomeUnknown):  # 0.12.0 did not keep whether it was rejected.
            await shop.execute(Shop.place(1, NIGHT), idempotency_key="before")
        assert (await shop.execute(Shop.place(2, NIGHT), idempotency_key="after")).result.count == 2
        assert await open_shop(shop) == [it for it in expected_notes() if it[0].startswith("late")]


async def check_leased_keys(name: str = "memory") -> None:
    convert_and_restore(name)
    async with restored_node(are_timers_due=False) as network:
        kv = await join(network, "memory", KeyValue())
        assert await kv.query(Get("early")) is not None
        assert name != "memory" or await kv.query(Get("late")) is not None


async def test_group_in_memory_keeps_the_keys_of_its_leases() -> None:
    await check_leased_keys()


async def test_collections_keep_their_elements() -> None:
    convert_and_restore("collections")
    async with restored_node() as network:
        options: OpenOptions = {"key": key_of("all"), "storage": "sqlite", "consensus": ALONE}
        bookings = Dict.writer(network, "dict", str, Booking, **options)
        numbers = Vec.writer(network, "vec", int, **options)
        texts = Set.writer(network, "set", str, **options)
        cell = Cell.writer(network, "cell", float, **options)
        queue = PriorityQueue.writer(network, "queue", int, str, bytes, **options)
        for each in bookings, numbers, texts, cell, queue:
            await each.when().online()
        assert {**bookings} == {"early": Booking(NIGHT, LOOKALIKE), "late": Booking(NIGHT, "")}
        assert ([*numbers], [*texts], cell.get()) == ([0, 1, 2], [LOOKALIKE], 1.5)
        assert queue["job"] == b"work"


BUGS: Final[list[tuple[Bug, Callable[[], Awaitable[None]]]]] = [
    (
        bug("leaves times unconverted", replaces(times._in_scalar, lambda part, value: value)),
        check_timers_and_tasks,
    ),
    (
        bug(
            "converts whatever looks like a time",
            edits(times._in_scalar, "cls.__name__ not in _kinds_of(part)", "False"),
        ),
        check_timers_and_tasks,
    ),
    (
        bug("drops the fold", edits(times._read_noted, "int(fold)", "0")),
        check_timers_and_tasks,
    ),
    (
        bug("chooses a stale log", edits(choice.choose_copy, "choose_newest(eligible)", "logs[0]")),
        lambda: check_writes("sqlite", "lmdb"),
    ),
    (
        bug("accepts a minority", edits(choice.choose_copy, "<= len(voters) // 2", "< 1")),
        lambda: check_writes("sqlite"),
    ),
    (
        bug("drops the read lease", edits(old_formats._Settings.converted, "units - 1", "0")),
        check_settings,
    ),
    (
        bug(
            "leaves a retired default",
            replaces(spec._with_new_default, lambda deleted, path, times: deleted),
        ),
        check_diary,
    ),
    (
        bug(
            "forgets deleted fields",
            edits(spec.convert_spec, "contents.deleted_arguments", "{}"),
        ),
        check_kiosk,
    ),
    (
        bug(
            "names no fields of a rejection", replaces(tags._fields_of, lambda old, definition: [])
        ),
        check_kiosk,
    ),
    (
        bug("leaves a default unsorted", edits(times._in_part, "items.sort()", "pass")),
        check_diary,
    ),
    (
        bug("leaves the tags of results", replaces(tags._convert_token, lambda token: token)),
        check_diary,
    ),
    (
        bug(
            "replays leases after a new checksum",
            edits(log.LogConverter.convert, "if is_key_value and", "if False and"),
        ),
        lambda: check_leased_keys("leases-without-snapshot"),
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(("planted", "check"), BUGS, ids=[each.name for each, _ in BUGS])
async def test_planted_bug_loses_something(
    planted: Bug, check: Callable[[], Awaitable[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    planted.plant(monkeypatch)
    with pytest.raises((AssertionError, GroupTerminated, IdempotencyConflict, ResultUnavailable)):
        await check()


@pytest.mark.slow
async def test_query_waits_while_a_large_index_is_built_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failed: list[object] = []
    on_query_failed = Deferrals.on_query_failed

    def note(deferrals: Deferrals, query: object, error: BaseException) -> None:
        failed.append(query)
        on_query_failed(deferrals, query, error)

    monkeypatch.setattr(Deferrals, "on_query_failed", note)
    edits(planning.index_sweeps, "needs_slices(rows, source)", "True").plant(monkeypatch)
    edits(planning.start_sweeps, "now_ms + 1,", "now_ms + 1000,").plant(monkeypatch)
    convert_and_restore("lmdb", "rocksdb")
    async with restored_node(are_timers_due=False) as network:
        shop = await join(network, "shop", Shop(), THREE)
        assert acknowledged().orders.keys() <= (await shop.query(Shop.indexed())).keys()
    assert failed
