"""What goes wrong, when, and to whom. What destroys data keeps within the group's means."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from mosaik.machines import Map
from mosaik.testing.simulation.faults.bare_majority import forget_change
from mosaik.testing.simulation.faults.budget import Budget
from mosaik.testing.simulation.faults.corruption import (
    flipped,
    rotten_at_its_end,
    spoil_any_row,
    spoil_from,
    torn,
)
from mosaik.testing.simulation.workload.clients import PASSING
from mosaik.testing.simulation.world.disk import Image, Rows
from mosaik.testing.simulation.world.network import PERFECT
from mosaik.testing.simulation.world.node import ORDINARY_DISK, SimNode

if TYPE_CHECKING:
    from mosaik.testing.simulation.simulation import Simulation

__all__ = ["Faults", "Happened"]

#: The share of the crashed nodes that stay away for long, if they can be missed; and how long, in seconds.
_AWAY: Final = 0.1
_LONG: Final = (8.0, 15.0)
#: Entries of the longest rotten tail, unless it begins with the newest change of the voters.
_LONGEST_TAIL: Final = 60
#: What a fault calls when it does something.
Happened = Callable[[], None]


class Faults:
    """Draws faults until it is stopped, and undoes what it did.

    Attributes:
        count: how many there were that did something.
        active: whether there are more to come.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation: Final = simulation
        self.active = False
        self.count = 0
        self._chance = simulation.chance
        self._budget: Final = Budget(simulation)
        operator = simulation.operator
        self._actions: Final[dict[str, Callable[[Happened], None]]] = {
            "crash": lambda done: self._crash(self.simulation.any_node(), done),
            "crash leader": lambda done: self._crash(self.simulation.any_leader(), done),
            "power failure": self._blackout,
            "shutdown": self._shut_down,
            "torn write": self._torn_write,
            "partition": self._partition,
            "isolate leader": self._isolate_leader,
            "one-way partition": self._one_way,
            "slow network": self._slow_wire,
            "connection reset": self._break_link,
            "pause": lambda done: self._pause(self.simulation.any_node(), done),
            "pause leader": lambda done: self._pause(self.simulation.any_leader(), done),
            "clock drift": self._drift,
            "clock jump": self._jump,
            "slow disk": self._slow_disk,
            "sync failure": self._failed_sync,
            "disk full": self._full_disk,
            "bit flip": self._flipped_bit,
            "corrupt tail": self._rotten_tail,
            "corrupt config change": lambda done: self._play(
                forget_change(simulation, self._budget, done)
            ),
            "disk wipe": self._wipe,
            "disk rollback": self._roll_back,
            "lost writes": self._lost_commits,
            "leadership transfer": operator.transfer,
            "leave": operator.leave,
            "remove member": operator.remove,
            "join": operator.newcomer,
        }

    # -- when ---------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Starts the faults."""
        self.active = True
        for name, mean in self.simulation.scenario.faults.items():
            self._schedule(name, mean)

    def _schedule(self, name: str, mean: float) -> None:
        def strike() -> None:
            if self.active:
                self._actions[name](partial(self._happened, name))
                self._schedule(name, mean)

        self.simulation.scheduler.after(1.0 + self._chance.expovariate(1 / mean), strike)

    def _happened(self, name: str) -> None:
        """A fault did something. One that was drawn and found nothing to do does not count."""
        self.count += 1
        self.simulation.note(f"fault: {name}")
        self.simulation.ledger.counts[f"fault: {name}"] += 1

    def _while(self, low: float, high: float, undo: Callable[[], None]) -> None:
        def run() -> None:
            if self.active:
                undo()

        self.simulation.scheduler.after(self._chance.uniform(low, high), run)

    def _play(self, steps: Iterator[float]) -> None:
        """Plays what takes several steps, each after the virtual seconds that the one before yields."""

        def go_on() -> None:
            if self.active:
                for seconds in steps:
                    self.simulation.scheduler.after(seconds, go_on)
                    return

        go_on()

    def stop(self) -> None:
        """No more faults; everything that is broken is mended, and every process runs."""
        self.active = False
        simulation = self.simulation
        simulation.note("the world heals")
        simulation.wires.quality = PERFECT
        simulation.wires.slow.clear()
        simulation.wires.heal()
        for node in simulation.nodes:
            node.disk_seconds = ORDINARY_DISK
            node.disk.fail, node.disk.full = None, False
            if node.loop is not None:
                node.loop.drift(1.0)
                node.set_calendar()
                if node.loop.frozen:
                    node.loop.thaw()
            if not node.up:
                node.start()

    # -- processes ----------------------------------------------------------------------------------

    def _restart_soon(self, node: SimNode) -> None:
        """Mostly. Now and then one that can be missed stays away until the others give its place away."""
        if not self.active:
            node.start()  # it went down on purpose, and the faults have ended since
            return
        others = (other for other in self.simulation.nodes if other is not node)
        can_wait = self._budget.may_lose(node) and all(other.up for other in others)
        if can_wait and self._chance.random() < _AWAY:
            self.simulation.operator.leaves(node, _LONG[1])
            self._while(*_LONG, node.start)
        else:
            self._while(0.05, 3.0, node.start)

    def _crash(self, node: SimNode | None, happened: Happened) -> None:
        if node is not None and self._budget.may_end(node):
            happened()
            node.crash(silent=self._chance.random() < 0.3)
            self._restart_soon(node)

    def _blackout(self, happened: Happened) -> None:
        """All machines lose power at once, and nobody is left who leads."""
        if self.simulation.scenario.in_memory:
            return
        happened()
        for node in self.simulation.nodes:
            node.crash(silent=True)
        for node in self.simulation.nodes:
            self._while(0.05, 3.0, node.start)

    def _shut_down(self, happened: Happened) -> None:
        """A process ends as it should: the application closes the group, and starts again later."""
        node = self.simulation.any_node()
        if node is None or not node.serving or node.loop is None or node.group is None:
            return
        if not self._budget.may_shut_down(node):
            return
        happened()
        # A volatile replica leaves; a durable one may be replaced.
        self.simulation.operator.leaves(node)
        node.closing = True
        loop, group = node.loop, node.group

        async def close() -> None:
            await group.close()
            self.simulation.scheduler.soon(gone)

        def gone() -> None:
            if node.loop is loop:
                node.crash(lands=True)
                self._restart_soon(node)

        loop.call_soon(lambda: loop.create_task(close()))

    def _pause(self, node: SimNode | None, happened: Happened) -> None:
        loop = node.loop if node is not None else None
        if loop is not None and not loop.frozen:
            happened()
            loop.freeze()
            self._while(0.2, 4.0, lambda: None if loop.dead else loop.thaw())

    def _drift(self, happened: Happened) -> None:
        node = self.simulation.any_node()
        if node is not None and node.loop is not None:
            happened()
            node.loop.drift(self._chance.uniform(0.8, 1.25))

    def _jump(self, happened: Happened) -> None:
        """The calendar clock is set: by a minute, or by a year."""
        node = self.simulation.any_node()
        if node is not None and node.loop is not None:
            happened()
            by = self._chance.choice((1, -1)) * self._chance.choice((1_000, 60_000, 31_536_000_000))
            node.loop.wall_ms += by

    # -- wires --------------------------------------------------------------------------------------

    def _partition(self, happened: Happened) -> None:
        happened()
        peers = [node.peer for node in self.simulation.nodes]
        inside = set(self._chance.sample(peers, self._chance.randrange(1, len(peers))))
        self._cut(inside, 0.3, 4.0)

    def _isolate_leader(self, happened: Happened) -> None:
        """A leader that is cut off goes on taking commands, which the next one's will replace."""
        node = self.simulation.any_leader()
        if node is None:
            self._while(0.1, 1.0, partial(self._isolate_leader, happened))
            return
        happened()
        self._cut({node.peer}, 1.5, 4.0)
        for _ in range(2):
            if node.serving:
                self.simulation.clients.ask(
                    PASSING, node, Map.Insert("cut off", self._chance.getrandbits(30))
                )

    def _cut(self, inside: set[bytes], low: float, high: float, *, one_way: bool = False) -> None:
        wires = self.simulation.wires
        outside = [node.peer for node in self.simulation.nodes if node.peer not in inside]
        self._while(low, high, wires.sever(sorted(inside), outside, one_way=one_way))

    def _one_way(self, happened: Happened) -> None:
        """A node speaks and is not heard, or hears nothing."""
        node = self.simulation.any_node()
        if node is None:
            return
        happened()
        others = {other.peer for other in self.simulation.nodes if other is not node}
        inside = {node.peer} if self._chance.random() < 0.5 else others
        self._cut(inside, 0.3, 3.0, one_way=True)

    def _slow_wire(self, happened: Happened) -> None:
        node = self.simulation.any_node()
        if node is not None:
            happened()
            slow = self.simulation.wires.slow
            slow[node.peer] = self._chance.uniform(0.02, 0.3)

            def recover() -> None:
                slow.pop(node.peer, None)

            self._while(0.5, 4.0, recover)

    def _break_link(self, happened: Happened) -> None:
        links = [link for link in self.simulation.wires.links if link.other is not None]
        if not links:
            return
        happened()
        link = self._chance.choice(links)
        other = link.other
        for end in (link, other):
            if end is not None:
                delay = self._chance.random() * 0.5
                self.simulation.scheduler.after(delay, partial(end.reset, died=False))

    # -- disks --------------------------------------------------------------------------------------

    def _slow_disk(self, happened: Happened) -> None:
        node = self.simulation.any_node()
        if node is not None:
            happened()
            node.disk_seconds = (0.05, self._chance.uniform(0.1, 1.0))

            def recover() -> None:
                node.disk_seconds = ORDINARY_DISK

            self._while(0.5, 3.0, recover)

    def _failed_sync(self, happened: Happened) -> None:
        """The next commit fails; what it was for is on the disk, or is not."""
        node = self.simulation.any_node()
        if node is None or node.disk.volatile:
            return
        disk = node.disk

        def fail() -> bool:
            happened()
            disk.fail = None
            return self._chance.random() < 0.5

        disk.fail = fail

    def _full_disk(self, happened: Happened) -> None:
        node = self.simulation.any_node()
        if node is not None and not node.disk.volatile:
            happened()
            node.disk.full = True

            def make_room() -> None:
                node.disk.full = False

            self._while(0.3, 3.0, make_room)

    def _torn_write(self, happened: Happened, attempts: int = 100) -> None:
        """The machine dies while it writes: a part of the batch reached the disk, and the rest is garbage."""
        candidates = [
            node
            for node in self.simulation.running()
            if node.worker is not None and node.worker.writing and self._is_losable(node)
        ]
        if not candidates:
            if attempts:
                again = partial(self._torn_write, happened, attempts - 1)
                self.simulation.scheduler.after(0.007, lambda: again() if self.active else None)
            return
        node = self._chance.choice(candidates)
        last = node.store.last
        node.crash(lands=True, silent=self._chance.random() < 0.5)
        if node.store.last > last:
            happened()
            spoil_from(node.disk, torn, self._chance)
        self._restart_soon(node)

    def _rotten_tail(self, happened: Happened) -> None:
        """The newest entries of a closed store rot; some were acknowledged, one may change the voters."""
        node = self._losable()
        if node is not None:
            happened()
            node.crash()
            # The newest row, or all since the newest change, or so much that it takes many writes to replace.
            starts = (node.store.last, max(node.store.hard_state.configs, default=1))
            longer = node.store.last - self._chance.randrange(_LONGEST_TAIL)
            start = self._chance.choice((*starts, max(1, longer)))
            spoil_from(node.disk, rotten_at_its_end, self._chance, start)
            self._play(self._restart_twice(node))

    def _restart_twice(self, node: SimNode) -> Iterator[float]:
        """What a replica learnt about damage when it started it has to know the next time, too."""
        yield self._chance.uniform(0.05, 1.0)
        node.start()
        yield self._chance.uniform(0.01, 0.5)
        node.crash()
        self._restart_soon(node)

    def rot(self, node: SimNode) -> None:
        """Damages the newest entry on a disk that nobody uses."""
        spoil_from(node.disk, rotten_at_its_end, self._chance)

    def _flipped_bit(self, happened: Happened) -> None:
        """One bit of an acknowledged entry flips."""
        node = self._losable()
        if node is not None:
            happened()
            node.crash()
            spoil_any_row(node.disk, flipped, self._chance)
            self._restart_soon(node)

    def _wipe(self, happened: Happened) -> None:
        """A disk is lost. The node returns with an empty one, as somebody new."""
        node = self._losable()
        if node is not None:
            happened()
            node.crash()
            node.disk.wipe()
            self._restart_soon(node)

    def _roll_back(self, happened: Happened, attempts: int = 20) -> None:
        """A disk is put back to where it was a moment ago, if that loses something that was confirmed."""
        node = self.simulation.any_node()
        if node is None:
            return
        image = node.disk.image()

        def back() -> None:
            if not self._put_back(node, image, happened) and attempts:
                self._roll_back(happened, attempts - 1)

        self._while(0.1, 2.0, back)

    def _put_back(self, node: SimNode, image: Image, happened: Happened) -> bool:
        """Whether it could be done within what a group is promised to survive."""
        if not node.up or image.contents is None or node.disk.contents is None:
            return False
        then, now = image.contents.hard_state, node.disk.contents.hard_state
        same = (then.store, then.incarnation, then.cluster_id, then.term, then.voted_for) == (
            now.store,
            now.incarnation,
            now.cluster_id,
            now.term,
            now.voted_for,
        )
        loses = image.contents.last < node.disk.contents.last
        if not (same and loses and self._is_losable(node)):
            return False
        if not self._budget.held_by_others(node):
            return False
        happened()
        node.crash(lands=False)
        node.disk.roll_back(image)
        self.simulation.ledger.rolled_back.add(node.replica)
        self._restart_soon(node)
        return True

    def _lost_commits(self, happened: Happened, attempts: int = 20) -> None:
        """An engine drops its newest commits and calls itself sound: only the watermark knows of them."""
        node = self.simulation.any_node()
        if node is None or node.disk.contents is None:
            return
        rows, store = node.disk.rows, node.disk.contents.hard_state.store
        earlier, commits = rows.copy(), rows.commits

        def lose() -> None:
            contents = node.disk.contents
            # Another disk, or another log on it, has lost nothing that this one held.
            same = contents is not None and contents.hard_state.store == store
            lost = same and node.disk.rows is rows and rows.commits > commits
            if not (lost and self._lose(node, earlier, happened)) and attempts:
                self._lost_commits(happened, attempts - 1)

        # Soon: later, the log's record has changed, too, and no peer can give that back.
        self._while(0.02, 0.3, lose)

    def _lose(self, node: SimNode, earlier: Rows, happened: Happened) -> bool:
        """Whether an engine could be put back so that all that it loses is known."""
        store = node.sim_store
        if store is None or store.closed or not store.opened or not self._is_losable(node):
            return False
        happened()
        store.idle()  # the watermark may be a second late, and nobody misses what it does not know of
        node.crash(lands=False)
        node.disk.lose_commits(earlier)
        self._play(self._restart_twice(node))
        return True

    def _losable(self) -> SimNode | None:
        candidates = list(filter(self._is_losable, self.simulation.running()))
        return self._chance.choice(candidates) if candidates else None

    def _is_losable(self, node: SimNode) -> bool:
        """Whether it has a disk, and the others can do without that."""
        return not node.disk.volatile and self._budget.may_lose(node)
