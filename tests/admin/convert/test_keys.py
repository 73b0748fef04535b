"""Idempotency keys of mosaik 0.12.0 keep their outcomes, although their limits and their table are new."""

from collections.abc import Awaitable, Callable
from typing import Final

import pytest

from mosaik import Client, ConsensusConfig, TooManyKeys
from mosaik.admin.convert import keys, old_formats
from mosaik.admin.convert.old_formats import Inconvertible
from mosaik.cli import main
from mosaik.errors import MosaikError, OutcomeUnknown, RejectionUnavailable, ResultUnavailable
from mosaik.machines import Counter
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from tests.admin.convert.machines import DELAY, NETWORK, NIGHT, Kiosk, Position, Shop, key_of
from tests.admin.convert.support import (
    OUTPUT,
    convert,
    convert_and_restore,
    join,
    restored_node,
)
from tests.planting import Bug, bug, edits

_REFUSAL: Final = "may have had no room for entry"


async def check_counter(name: str, applied: int, *, has_room: bool = False) -> ConsensusConfig:
    """Check that a recorded group has applied its first keys once each, and no other. Return its settings."""
    convert_and_restore(name)
    async with restored_node(are_timers_due=False) as network:
        group = await join(network, "keys", Counter())
        assert await group.query(Counter.Value()) == applied
        credential = key_of("keys").issue("web", role="write")
        web = Client(NETWORK, bootstrap=network.addresses, key=credential, machine=Counter())
        async with web:
            for number in range(1, applied + 1 + has_room):
                repeat = await web.execute(Counter.Increment(1), idempotency_key=str(number))
                assert repeat.result == number
            assert await group.query(Counter.Value()) == applied + has_room
            if not has_room:
                with pytest.raises(TooManyKeys):
                    await web.execute(Counter.Increment(1), idempotency_key="new")
        return group.settings


async def check_default_count() -> None:
    settings = await check_counter("keys-default-count", 4, has_room=True)
    assert settings.max_idempotency_keys == DEFAULT_KEY_LIMITS.count
    assert settings.idempotency_period == 2 * 86400


async def test_default_count_becomes_the_new_one_beside_a_chosen_period() -> None:
    await check_default_count()


async def test_full_table_in_a_snapshot_keeps_its_keys_and_its_limit() -> None:
    assert (await check_counter("keys-in-snapshot", 10)).max_idempotency_keys == 10


@pytest.mark.parametrize(("name", "is_chosen"), [("in-snapshot", True), ("default-count", False)])
def test_command_says_that_a_chosen_limit_is_now_shared(
    name: str, is_chosen: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(f"log convert keys-{name}.backup --output {OUTPUT}".split()) == 0
    assert ("max_idempotency_keys stays" in capsys.readouterr().out) == is_chosen


@pytest.mark.parametrize("name", ["keys-beyond-share", "keys-full"])
def test_log_whose_replay_could_decide_otherwise_is_refused(name: str) -> None:
    with pytest.raises(MosaikError, match=f"{_REFUSAL}.*mosaik snapshot"):
        convert(name)


def test_key_counts_until_its_slice_has_expired() -> None:
    converter = keys.KeyConverter(KeyLimits(3, 24_000), None)  # A scope has room for one key.

    def use(time_ms: int) -> None:
        converter.payload(seal(EntryKind.COMMAND, 1, 1, time_ms, b"", 0), bytes(60))

    use(0)
    with pytest.raises(Inconvertible, match=_REFUSAL):
        use(25_000)
    use(25_001)


@pytest.mark.slow
async def test_repeat_after_a_later_purge_learns_whether_it_was_rejected() -> None:
    convert_and_restore("kiosk")
    async with restored_node(are_timers_due=False) as network:
        kiosk = await join(network, "kiosk", Kiosk())
        await kiosk.purge()
        with pytest.raises(ResultUnavailable):
            await kiosk.execute(Kiosk.sell(Position("tea"), 1, DELAY), idempotency_key="early")
        with pytest.raises(RejectionUnavailable):
            await kiosk.execute(Kiosk.sell(Position("sold out"), 1), idempotency_key="early out")


async def check_dropped_result() -> None:
    convert_and_restore("purged")
    async with restored_node(are_timers_due=False) as network:
        shop = await join(network, "purged", Shop())
        with pytest.raises(OutcomeUnknown):
            await shop.execute(Shop.place(1, NIGHT), idempotency_key="before")
        assert await shop.query(Shop.count()) == 2


async def test_key_whose_result_was_dropped_is_not_reported_as_applied() -> None:
    await check_dropped_result()


async def check_refusal_under_the_old_default() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(old_formats, "_DEFAULT_KEY_COUNT", 10)
        await check_counter("keys-full", 10, has_room=True)


_HAS_ROOM: Final = keys.KeyConverter._has_room
BUGS: Final[list[tuple[Bug, Callable[[], Awaitable[object]]]]] = [
    (
        bug("replays a refusal under a higher limit", edits(_HAS_ROOM, "fits_table and ", "")),
        check_refusal_under_the_old_default,
    ),
    (
        bug("replays keys beyond a share", edits(_HAS_ROOM, "Limit.SCOPE", "Limit.TABLE")),
        lambda: check_counter("keys-beyond-share", 8),
    ),
    (
        bug(
            "keeps the old default",
            edits(old_formats._convert_limits, "!= _DEFAULT", "<= _DEFAULT"),
        ),
        check_default_count,
    ),
    (
        bug("guesses a dropped outcome", edits(keys.KeyConverter._add, " or NO_OUTCOME", "")),
        check_dropped_result,
    ),
]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("planted", "check"), BUGS, ids=[each.name for each, _ in BUGS])
async def test_planted_bug_changes_an_outcome(
    planted: Bug, check: Callable[[], Awaitable[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    planted.plant(monkeypatch)
    with pytest.raises((AssertionError, ResultUnavailable)):
        await check()
