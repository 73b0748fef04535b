"""The simulated event loop, network and disk."""

import asyncio
import errno
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from mosaik.errors import DialError, StorageFull, StorageUnavailable
from mosaik.primitives.ids import PeerId
from mosaik.replica.bonds.wire import PROTOCOL as BONDS
from mosaik.storage.engine import Change
from mosaik.transport.contract import Link
from tests.simulation.scenario import NetworkQuality
from tests.simulation.world.disk import SimDisk, SimEngine
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.network import SimNetwork, SimTransport
from tests.simulation.world.scheduler import Scheduler

A, B = PeerId(bytes([1]) * 32), PeerId(bytes([2]) * 32)


@pytest.fixture
def scheduler() -> Scheduler:
    return Scheduler()


def loop_on(scheduler: Scheduler, on_error: Callable[..., None] | None = None) -> VirtualLoop:
    def unexpected(error: BaseException | None, message: str) -> None:
        raise AssertionError(message) from error

    return VirtualLoop(  # type: ignore[abstract]  # it has no sockets or subprocesses
        scheduler, None, on_error=on_error or unexpected
    )


# -- time -------------------------------------------------------------------------------------------


def test_scheduler_runs_events_in_time_order_then_scheduling_order(scheduler: Scheduler) -> None:
    events: list[tuple[str, float]] = []

    def record(name: str) -> None:
        events.append((name, scheduler.now))

    scheduler.after(2.0, partial(record, "later"))
    scheduler.after(1.0, partial(record, "first"))
    scheduler.after(1.0, partial(record, "second"))
    scheduler.soon(partial(record, "now"))
    scheduler.run_until(1.5)
    assert events == [("now", 0.0), ("first", 1.0), ("second", 1.0)]
    assert scheduler.now == 1.5
    scheduler.run_until(2.0)
    assert events[-1] == ("later", 2.0)


def test_scheduler_raises_if_time_does_not_advance(scheduler: Scheduler) -> None:
    def reschedule() -> None:
        scheduler.after(0.0, reschedule)

    reschedule()
    with pytest.raises(RuntimeError, match="virtual time is stuck"):
        scheduler.run_until(1.0)


def test_loop_runs_sleep_and_timeout_on_virtual_time(scheduler: Scheduler) -> None:
    loop = loop_on(scheduler)
    woken: list[float] = []

    async def sleeper() -> None:
        await asyncio.sleep(100)  # virtual
        woken.append(loop.time())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(50):
                await loop.create_future()
        woken.append(loop.time())

    loop.call_soon(lambda: loop.create_task(sleeper()))
    scheduler.run_until(200)
    assert woken == pytest.approx([100, 150])


def test_timers_follow_clock_rate(scheduler: Scheduler) -> None:
    fast, slow = loop_on(scheduler), loop_on(scheduler)
    fast.set_clock_rate(1.25)
    slow.set_clock_rate(0.8)
    fired: dict[str, float] = {}
    fast.call_later(10, lambda: fired.update(fast=scheduler.now))
    slow.call_later(10, lambda: fired.update(slow=scheduler.now))
    scheduler.run_until(4)
    slow.set_clock_rate(0.5)  # this also affects the pending timer
    scheduler.run_until(30)
    assert fired["fast"] == pytest.approx(8)
    assert fired["slow"] == pytest.approx(4 + (10 - 4 * 0.8) / 0.5)


def test_paused_loop_defers_events_until_resume(scheduler: Scheduler) -> None:
    loop = loop_on(scheduler)
    events: list[str] = []
    loop.call_later(1, lambda: events.append("timer"))
    loop.pause()
    loop.deliver(lambda: events.append("frame"))
    scheduler.run_until(5)
    assert events == []
    loop.resume()
    scheduler.run_until(6)
    assert sorted(events) == ["frame", "timer"]


def test_killed_loop_unwinds_tasks_and_runs_nothing_more(scheduler: Scheduler) -> None:
    loop = loop_on(scheduler)
    events: list[str] = []

    async def worker() -> None:
        try:
            await asyncio.sleep(10)  # virtual
            events.append("woke")
        finally:
            events.append("unwound")

    loop.call_soon(lambda: loop.create_task(worker()))
    loop.call_later(10, lambda: events.append("timer"))
    scheduler.run_until(1)
    loop.kill()
    assert events == ["unwound"], "the task must be unwound now, not during garbage collection"
    loop.deliver(lambda: events.append("frame"))
    loop.call_soon(lambda: events.append("call"))
    scheduler.run_until(20)
    assert events == ["unwound"]


def test_killed_loop_unwinds_nested_cleanup_that_awaits(scheduler: Scheduler) -> None:
    loop = loop_on(scheduler)
    events: list[int] = []

    async def worker(depth: int) -> None:
        try:
            await (worker(depth - 1) if depth else asyncio.sleep(10))  # virtual
        finally:
            try:
                await asyncio.sleep(10)
            finally:
                try:
                    await asyncio.sleep(10)
                finally:
                    events.append(depth)

    loop.call_soon(lambda: loop.create_task(worker(2)))
    scheduler.run_until(1)
    loop.kill()
    assert events == [0, 1, 2]


def test_loop_reports_unhandled_exception(scheduler: Scheduler) -> None:
    errors: list[BaseException | None] = []

    def on_error(error: BaseException | None, message: str) -> None:
        del message
        errors.append(error)

    loop = loop_on(scheduler, on_error)
    loop.call_soon(partial(divmod, 1, 0))
    scheduler.run_until(1)
    assert isinstance(errors[0], ZeroDivisionError)


# -- network ---------------------------------------------------------------------------------------


class Connection:
    """Two processes with a link between them. It records what arrives at the far end."""

    def __init__(self, scheduler: Scheduler, seed: int = 1) -> None:
        self.scheduler = scheduler
        self.network = SimNetwork(scheduler, random.Random(seed))
        self.near = SimTransport(self.network, loop_on(scheduler), A)
        self.far = SimTransport(self.network, loop_on(scheduler), B)
        self.arrived: list[bytes] = []
        self.closed: list[bool] = []
        self.link: Link | None = None
        self.dial_error: BaseException | None = None

    def connect(self) -> Link:
        with self.far.loop.as_running():
            self.far.loop.create_task(self.far.start(self._accept))
        self.scheduler.run_until(self.scheduler.now + 1)
        self.dial()
        self.scheduler.run_until(self.scheduler.now + 1)
        assert self.link is not None
        return self.link

    def dial(self) -> None:
        async def dial() -> None:
            try:
                self.link = await self.near.dial(self.far.address, BONDS, expect=B, timeout=5)
            except DialError as error:
                self.dial_error = error

        with self.near.loop.as_running():
            self.near.loop.create_task(dial())

    def _accept(self, link: Link) -> None:
        link.on_frame = self.arrived.append
        link.on_close = self._on_close

    def _on_close(self, code: int, reason: str, died: bool) -> None:
        del code, reason
        self.closed.append(died)


def raft_frame(number: int) -> bytes:
    return bytes([0x92, 6, number])


def other_frame(number: int) -> bytes:
    return bytes([0x92, 1, number])


def test_partition_buffers_frames_and_delivers_them_in_order(scheduler: Scheduler) -> None:
    connection = Connection(scheduler)
    link = connection.connect()
    for number in range(50):
        link.send(other_frame(number))
    connection.network.partition([A], [B], one_way=True)
    for number in range(50, 60):
        link.send(other_frame(number))
    scheduler.run_until(scheduler.now + 2)
    assert connection.arrived == [other_frame(number) for number in range(50)]
    connection.network.heal()
    scheduler.run_until(scheduler.now + 2)
    assert connection.arrived == [other_frame(number) for number in range(60)]


def test_healing_one_partition_keeps_the_others(scheduler: Scheduler) -> None:
    connection = Connection(scheduler)
    link = connection.connect()
    heal_first = connection.network.partition([A], [B], one_way=True)
    heal_second = connection.network.partition([A], [B], one_way=False)
    link.send(other_frame(1))
    heal_first()
    heal_first()
    scheduler.run_until(scheduler.now + 2)
    assert connection.arrived == []
    heal_second()
    scheduler.run_until(scheduler.now + 2)
    assert connection.arrived == [other_frame(1)]


def test_only_raft_messages_are_lost_duplicated_and_reordered(scheduler: Scheduler) -> None:
    connection = Connection(scheduler)
    link = connection.connect()
    connection.network.quality = NetworkQuality(loss=0.2, duplicate=0.2, reorder=0.2)
    for number in range(250):
        link.send(raft_frame(number))
        link.send(other_frame(number))
    scheduler.run_until(scheduler.now + 5)
    rest = [frame for frame in connection.arrived if frame[1] != 6]
    assert rest == [other_frame(number) for number in range(250)]
    messages = [frame[2] for frame in connection.arrived if frame[1] == 6]
    assert len(set(messages)) < 250, "some are lost"
    assert len(messages) > len(set(messages)), "some are duplicated"
    assert messages != sorted(messages), "some are reordered"


def test_dial_times_out_across_partition(scheduler: Scheduler) -> None:
    connection = Connection(scheduler)
    connection.connect()
    connection.link = None
    connection.network.partition([B], [A], one_way=True)  # only the replies are blocked
    connection.dial()
    scheduler.run_until(scheduler.now + 6)
    assert connection.link is None
    assert "did not answer within 5 s" in str(connection.dial_error)
    connection.dial_error = None
    connection.network.heal()
    connection.dial()
    scheduler.run_until(scheduler.now + 1)
    assert connection.link is not None


@pytest.mark.parametrize("power_loss", [False, True])
def test_crash_resets_links_unless_power_is_lost(scheduler: Scheduler, power_loss: bool) -> None:
    connection = Connection(scheduler)
    connection.connect()
    half_open = connection.near.crash(power_loss=power_loss)
    scheduler.run_until(scheduler.now + 1)
    assert connection.closed == ([] if power_loss else [True])
    assert len(half_open) == power_loss


# -- disks ------------------------------------------------------------------------------------------


LOG = b"log"


def change(first: int, text: bytes) -> Change:
    return Change(log=LOG, segments=((first, text),), meta=b"meta")


@pytest.fixture
def disk(tmp_path: Path) -> SimDisk:
    return SimDisk("one", tmp_path)


def segments(disk: SimDisk) -> list[tuple[int, bytes]]:
    return SimEngine(disk).segments(LOG, 0, 99, 1 << 20)


def test_committed_data_survives_crash(disk: SimDisk) -> None:
    engine = SimEngine(disk)
    engine.commit([change(1, b"one")])
    engine.kill()
    assert segments(disk) == [(1, b"one")]
    with pytest.raises(StorageUnavailable):
        engine.commit([change(2, b"two")])
    assert segments(disk) == [(1, b"one")]


@pytest.mark.parametrize("persists", [False, True])
def test_sync_failure_may_or_may_not_persist_data(disk: SimDisk, persists: bool) -> None:
    engine = SimEngine(disk)
    disk.sync_failure = lambda: persists
    with pytest.raises(OSError) as error:
        engine.commit([change(1, b"one")])
    assert error.value.errno == errno.EIO
    assert segments(disk) == ([(1, b"one")] if persists else [])


def test_full_disk_rejects_commit(disk: SimDisk) -> None:
    disk.full = True
    with pytest.raises(StorageFull):
        SimEngine(disk).commit([change(1, b"one")])
    assert segments(disk) == []


def test_rollback_and_wipe_include_watermark(disk: SimDisk) -> None:
    SimEngine(disk).commit([change(1, b"one")])
    disk.watermark.write_bytes(b"mark 1")
    image = disk.image()
    SimEngine(disk).commit([change(2, b"two")])
    disk.watermark.write_bytes(b"mark 2")
    disk.roll_back(image)
    assert segments(disk) == [(1, b"one")]
    assert disk.watermark.read_bytes() == b"mark 1"
    assert disk.corrupted_since_open
    SimEngine(disk).commit([change(2, b"another")])
    assert image.data.segments(LOG, 0, 99, 1 << 20) == [(1, b"one")], "the image is a copy"
    disk.wipe()
    assert segments(disk) == []
    assert not disk.watermark.exists()


def test_second_bit_flip_does_not_restore_segment(disk: SimDisk) -> None:
    SimEngine(disk).commit([change(1, b"one")])
    flips = iter((1, 1, 2))
    for _ in range(2):
        disk.data.corrupt(LOG, 1, lambda blob: bytes([blob[0] ^ next(flips)]) + blob[1:])
    assert segments(disk) == [(1, bytes([b"o"[0] ^ 1 ^ 2]) + b"ne")]


def test_lost_writes_keep_watermark(disk: SimDisk) -> None:
    SimEngine(disk).commit([change(1, b"one")])
    earlier = disk.image()
    SimEngine(disk).commit([change(2, b"two")])
    disk.watermark.write_bytes(b"mark 2")
    disk.lose_writes(earlier, [])
    assert segments(disk) == [(1, b"one")]
    assert disk.watermark.read_bytes() == b"mark 2"
    assert disk.corrupted_since_open


def test_snapshot_files_follow_power_failure_rollback_and_wipe(disk: SimDisk) -> None:
    disk.snapshots.visible["synced"] = b"one"
    disk.snapshots.sync()
    image = disk.image()
    disk.snapshots.visible = {"unsynced": b"two"}
    disk.snapshots.lose_unsynced()
    assert disk.snapshots.visible == {"synced": b"one"}
    disk.snapshots.destroy("synced", None)
    disk.snapshots.lose_unsynced()
    assert not disk.snapshots.visible
    disk.roll_back(image)
    assert disk.snapshots.visible == {"synced": b"one"}
    disk.wipe()
    assert not disk.snapshots.durable


def test_running_loop_is_cleared_outside_simulated_processes(scheduler: Scheduler) -> None:
    """Otherwise later code would mistake a simulated loop for its own."""
    loop = loop_on(scheduler)
    seen: list[object] = []
    loop.call_soon(lambda: seen.append(asyncio.get_running_loop()))
    scheduler.run_until(1.0)
    assert seen == [loop]
    assert asyncio._get_running_loop() is None
    with loop.as_running():
        assert asyncio.get_running_loop() is loop
    assert asyncio._get_running_loop() is None
