"""What a group of mosaik 0.12.0 had is still there after its backups were converted and restored."""

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from datetime import UTC
from pathlib import Path
from typing import Any, Final

import pytest

import mosaik.machines
from mosaik import ConsensusConfig, TooManyKeys
from mosaik.coordination import watch
from mosaik.errors import (
    CommandFailed,
    Compacted,
    MosaikError,
    OutcomeUnknown,
    Rejected,
    RejectionUnavailable,
    ResultUnavailable,
)
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.machines.machine.sweeps import planning
from mosaik.replica.apply.versions.deferral import Deferrals
from tests.golden import unpack
from tests.golden.converted.machines import (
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
from tests.planting import replaces
from tests.support.members import AnyGroup, AnyMachine, Member, Members, Settings

#: A plain machine gets a zoned time as its instant, in both releases.
NIGHT_IN_UTC: Final = NIGHT.astimezone(UTC)
#: As in the configuration files of the three members that ran "shop" and "kv".
THREE: Final = ConsensusConfig(bootstrap_expect=3, election_timeout=4)
#: How many numbered writes each of those groups was sent, and how many of the first it acknowledged.
SENT: Final = 24
ACKNOWLEDGED: Final = 18
#: The Unix time at which they had stopped.
STOPPED_AT: Final = 1_798_811_786


@pytest.fixture(autouse=True)
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    unpack("converted")


@asynccontextmanager
async def restored_node(members: Members, *, are_timers_due: bool = True) -> AsyncGenerator[Member]:
    """Start the restored node while its idempotency keys are valid, whatever the date is today."""
    now = time.time
    shift = STOPPED_AT + (2 * DELAY if are_timers_due else 0) - now()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: now() + shift)
        patch.setattr(time, "time_ns", lambda: int((now() + shift) * 1e9))
        async with members:  # They close before the clock returns to today.
            yield await members.add(network={"name": NETWORK}, directory=Path("converted"))


def group_named(name: str, machine: AnyMachine, consensus: ConsensusConfig = ALONE) -> Settings:
    return Settings(key=key_of(name), machine=machine, consensus=consensus)


async def test_acknowledged_writes_stay_with_their_results(members: Members) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        shop = await member.start(group_named("shop", Shop(), THREE))
        kv = await member.start(group_named("kv", KeyValue(), THREE))
        assert {*range(ACKNOWLEDGED)} <= (await shop.query(Shop.indexed())).keys()
        for revision, number in enumerate(range(ACKNOWLEDGED), 2):
            item = await kv.query(Get(str(number)))
            assert item is not None
            assert item.revision == revision
            repeated = await kv.execute(Put(str(number), b"value"), idempotency_key=str(number))
            assert repeated.result == revision
        # The callers of the other writes never learned the outcome, and repeat them too.
        for number in range(SENT):
            placed = await shop.execute(Shop.place(number, NIGHT), idempotency_key=str(number))
            count = number + 1 if number < ACKNOWLEDGED else placed.result.count
            first = Receipt(count, TIMES["second 02:30"])
            assert repr(placed.result) == repr(first)
        assert await shop.query(Shop.count()) == SENT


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


async def test_each_timer_and_task_runs_once_with_its_zone(members: Members) -> None:
    async with restored_node(members) as member:
        shop = await member.start(group_named("shop", Shop(), THREE))
        assert len(await shop.tasks.list(state="failed")) == 4
        assert await open_shop(shop) == expected_notes()
        assert (await shop.query(Shop.indexed()))[0].stamp == repr(NIGHT)


@pytest.mark.slow
async def test_settings_and_revocations_stay_and_a_failure_has_used_no_key(
    members: Members,
) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        shop = await member.start(group_named("shop", Shop(), THREE))
        assert (shop.settings.read_lease, shop.settings.max_voters) == (0.25, THREE.max_voters)
        assert shop.settings.max_idempotency_keys == 9000
        for name in "early", "late":
            key = key_of("shop").issue(name, role="write")
            client = member.client(Shop(), key=key)
            with pytest.raises(MosaikError, match="revoked"):
                await client.connect()
            await client.close()
        with pytest.raises(CommandFailed):
            await shop.execute(Shop.note_if_open("", NIGHT), idempotency_key="failed")
        await shop.execute(Shop.open())
        await shop.execute(Shop.note_if_open("", NIGHT), idempotency_key="failed")


@pytest.mark.slow
async def test_empty_member_fetches_the_converted_state(members: Members) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        first = await member.start(group_named("shop", Shop(), THREE))
        other = await members.add(network={"name": NETWORK})
        second = await other.start(group_named("shop", Shop(), THREE))
        assert await second.query(Shop.indexed()) == await first.query(Shop.indexed())
        assert await second.timers.list() == await first.timers.list()


@pytest.mark.slow
async def test_recorded_defaults_and_namesakes_of_mosaiks_classes_keep_their_meaning(
    members: Members,
) -> None:
    async with restored_node(members) as member:
        diary = await member.start(group_named("diary", Diary()))
        for key in "early", "late":
            assert (await diary.execute(Diary.keep(), idempotency_key=key)).result == ITEM
        with pytest.raises(Taken) as taken:
            await diary.execute(Diary.take(), idempotency_key="take")
        assert taken.value.by == ITEM
        events = [Event("own"), mosaik.machines.Event(1, "of mosaik", "")]
        assert await diary.query(Diary.read()) == (sorted(map(repr, TWO_TIMES)), 2 * events)


async def test_results_rejections_and_a_deleted_field_keep_their_meaning(members: Members) -> None:
    async with restored_node(members) as member:
        kiosk = await member.start(group_named("kiosk", Kiosk()))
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


async def test_plain_machine_without_snapshots_replays_the_same_commands(members: Members) -> None:
    async with restored_node(members) as member:
        ledger = await member.start(group_named("ledger", SecondLedger()))
        repeated = await ledger.execute(Booking(NIGHT, LOOKALIKE), idempotency_key="first")
        assert repeated.result == [Booking(NIGHT_IN_UTC, LOOKALIKE)]
        assert [each.text for each in await ledger.query(None)] == [LOOKALIKE, "migrated", "second"]
        assert ledger.settings.read_lease == 0.25


@pytest.mark.slow
async def test_purged_group_keeps_its_keys_and_only_the_later_results(members: Members) -> None:
    async with restored_node(members) as member:
        shop = await member.start(group_named("purged", Shop()))
        with pytest.raises(OutcomeUnknown):  # 0.12.0 did not keep whether it was rejected.
            await shop.execute(Shop.place(1, NIGHT), idempotency_key="before")
        assert (await shop.execute(Shop.place(2, NIGHT), idempotency_key="after")).result.count == 2
        assert await open_shop(shop) == [it for it in expected_notes() if it[0].startswith("late")]


@pytest.mark.slow
async def test_group_in_memory_keeps_the_keys_of_its_leases(members: Members) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        kv = await member.start(group_named("memory", KeyValue()))
        assert await kv.query(Get("early")) is not None
        assert await kv.query(Get("late")) is not None


@pytest.mark.slow
async def test_full_table_in_a_snapshot_keeps_its_keys_and_its_limit(members: Members) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        group = await member.start(group_named("keys", Counter()))
        credential = key_of("keys").issue("web", role="write")
        web = member.client(Counter(), key=credential)
        async with web:
            for number in range(1, 11):
                repeat = await web.execute(Counter.Increment(1), idempotency_key=str(number))
                assert repeat.result == number
            with pytest.raises(TooManyKeys):
                await web.execute(Counter.Increment(1), idempotency_key="new")
        assert await group.query(Counter.Value()) == 10


@pytest.mark.slow
async def test_repeat_after_a_later_purge_learns_whether_it_was_rejected(members: Members) -> None:
    async with restored_node(members, are_timers_due=False) as member:
        kiosk = await member.start(group_named("kiosk", Kiosk()))
        await kiosk.purge()
        with pytest.raises(ResultUnavailable):
            await kiosk.execute(Kiosk.sell(Position("tea"), 1, DELAY), idempotency_key="early")
        with pytest.raises(RejectionUnavailable):
            await kiosk.execute(Kiosk.sell(Position("sold out"), 1), idempotency_key="early out")


@pytest.mark.slow
async def test_query_waits_while_a_large_index_is_built_again(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed: list[object] = []
    on_query_failed = Deferrals.on_query_failed

    def note(deferrals: Deferrals, query: object, *arguments: Any) -> None:
        failed.append(query)
        on_query_failed(deferrals, query, *arguments)

    monkeypatch.setattr(Deferrals, "on_query_failed", note)
    monkeypatch.setattr(planning, "needs_slices", lambda *_: True)
    start = planning.start_sweeps
    replaces(start, lambda rows, sweeps, now_ms: start(rows, sweeps, now_ms + 999)).plant(
        monkeypatch
    )
    async with restored_node(members, are_timers_due=False) as member:
        shop = await member.start(group_named("shop", Shop(), THREE))
        assert {*range(ACKNOWLEDGED)} <= (await shop.query(Shop.indexed())).keys()
    assert failed
