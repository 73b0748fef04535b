"""Random fault injection. Faults that destroy data stay within the `FaultBudget`."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from mosaik.machines import Map
from mosaik.primitives.entry import EntryKind
from tests.simulation.faults.budget import FaultBudget
from tests.simulation.faults.corrupt_config_change import corrupt_config_change
from tests.simulation.faults.corruption import (
    corrupt_random_segment,
    corrupt_snapshots,
    corrupt_tail,
    flip_bit,
    flip_bit_near_end,
    tear,
)
from tests.simulation.faults.operator import Operator
from tests.simulation.scenario import RELIABLE
from tests.simulation.workload.clients import ONE_SHOT_CLIENT, Clients
from tests.simulation.world.client import SimClient
from tests.simulation.world.disk import NORMAL_COMMIT_SECONDS, DiskImage
from tests.simulation.world.node import SimNode
from tests.simulation.world.witness_files import SimWitnessFiles
from tests.simulation.world.world import World

__all__ = ["FaultInjector"]

#: The fraction of crashes that are followed by a long outage, if the group can spare the node.
_LONG_OUTAGE_RATE: Final = 0.1
_LONG_OUTAGE_SECONDS: Final = (8.0, 15.0)
#: The virtual seconds after which a suspended leader wakes up although it has no successor.
_MAX_SUSPENSION_SECONDS: Final = 4.0
#: The maximum number of entries in a corrupt tail, unless it starts at the last configuration change.
_MAX_CORRUPT_TAIL: Final = 60

#: A fault calls this when it takes effect. A fault that has no suitable target is not counted.
_Record = Callable[[], None]


class FaultInjector:
    """The source of random faults. It injects each enabled type at its own mean rate.

    Attributes:
        active: Whether faults are being injected.
        count: Number of faults that took effect.
    """

    def __init__(
        self, world: World, budget: FaultBudget, operator: Operator, clients: Clients
    ) -> None:
        self.active = False
        self.count = 0
        self._world: Final = world
        self._rng: Final = world.rng
        self._budget: Final = budget
        self._clients: Final = clients
        self._faults: Final[dict[str, Callable[[_Record], None]]] = {
            "crash": lambda record: self._crash(world.random_node(), record),
            "crash leader": lambda record: self._crash(world.random_leader(), record),
            "power failure": self._power_failure,
            "shutdown": lambda record: self._shutdown(world.random_node(), record),
            "torn write": self._torn_write,
            "partition": self._partition,
            "isolate leader": self._isolate_leader,
            "one-way partition": self._one_way_partition,
            "slow network": self._slow_network,
            "connection reset": self._connection_reset,
            "pause": lambda record: self._pause(world.random_node(), record),
            "pause leader": lambda record: self._pause(world.random_leader(), record),
            "clock drift": lambda record: self._clock_drift(world.random_node(), record),
            "clock jump": lambda record: self._clock_jump(world.random_node(), record),
            "slow disk": self._slow_disk,
            "slow leader disk": self._slow_leader_disk,
            "sync failure": self._sync_failure,
            "disk full": self._disk_full,
            "bit flip": self._bit_flip,
            "corrupt tail": self._corrupt_tail,
            "corrupt config change": lambda record: self._run_script(
                corrupt_config_change(world, budget, operator, record)
            ),
            "disk wipe": self._disk_wipe,
            "disk rollback": self._disk_rollback,
            "lost writes": self._lost_writes,
            "leadership transfer": operator.transfer_leadership,
            "leave": operator.leave,
            "remove member": operator.remove_member,
            "join": operator.add_joiner,
            "corrupt snapshot": self._corrupt_snapshot,
            "change read lease": operator.change_read_lease,
            "learner departure": self._learner_departure,
            "new identity": self._new_identity,
            "suspend": self._suspend,
            "deposed leader": lambda record: self._run_script(self._deposed_leader(record)),
            "move": lambda record: self._run_script(self._move(record)),
            "client crash": self._client_crash,
            "client pause": lambda record: self._pause(world.random_client(), record),
            "client partition": lambda record: self._run_script(self._client_partition(record)),
            "client in minority": lambda record: self._run_script(self._client_in_minority(record)),
            "client slow link": self._client_slow_link,
            "client clock drift": lambda record: self._clock_drift(world.random_client(), record),
            "client clock jump": lambda record: self._clock_jump(world.random_client(), record),
        }

    # -- scheduling ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Start injecting the faults that the scenario enables."""
        self.active = True
        for name, mean_seconds in self._world.scenario.faults.items():
            self._schedule(name, mean_seconds)

    def stop(self) -> None:
        """Stop injecting faults, end those that are in effect, and start every node that is down."""
        self.active = False
        world = self._world
        world.trace("faults stop")
        world.network.quality = RELIABLE
        world.network.extra_delay.clear()
        world.network.rates.clear()
        world.network.heal()
        for node in world.nodes:
            node.disk.commit_seconds = NORMAL_COMMIT_SECONDS
            node.disk.sync_failure, node.disk.full = None, False
            if node.loop is not None:
                node.loop.set_clock_rate(1.0)
                node.sync_wall_clock()
                node.loop.resume()
            node.start()
        for client in world.client_processes:
            if client.loop is not None:
                client.loop.resume()
            client.start()

    def inject(self, name: str) -> None:
        """Inject a fault now, if its budget allows it and injection has not stopped."""
        if self.active:
            self._faults[name](partial(self._record, name))

    def _schedule(self, name: str, mean_seconds: float) -> None:
        def inject() -> None:
            if self.active:
                self.inject(name)
                self._schedule(name, mean_seconds)

        self._world.scheduler.after(1.0 + self._world.draw_fault_delay(mean_seconds), inject)

    def _record(self, name: str) -> None:
        self.count += 1
        self._world.trace(f"fault: {name}")
        self._world.ledger.counts[f"fault: {name}"] += 1

    def _later(self, low: float, high: float, action: Callable[[], object]) -> None:
        """Run an action after `low` to `high` virtual seconds, unless injection has stopped by then."""
        self._world.scheduler.after(self._rng.uniform(low, high), partial(self._if_active, action))

    def _if_active(self, action: Callable[[], object]) -> None:
        if self.active:
            action()

    def _run_script(self, script: Iterator[float]) -> None:
        """Run a multi-step fault. The script yields the virtual seconds to wait between its steps."""
        if self.active and (seconds := next(script, None)) is not None:
            self._world.scheduler.after(seconds, partial(self._run_script, script))

    # -- processes and clocks -----------------------------------------------------------------------

    def _restart_later(self, node: SimNode) -> None:
        """Restart a node soon, or occasionally so late that the group has replaced it."""
        if not self.active:
            node.start()  # a graceful shutdown finished after injection had stopped
            return
        others = (other for other in self._world.nodes if other is not node)
        can_spare = self._budget.can_lose(node) and all(other.is_up for other in others)
        if can_spare and self._rng.random() < _LONG_OUTAGE_RATE:
            self._budget.expect_removal(node, _LONG_OUTAGE_SECONDS[1])
            self._later(*_LONG_OUTAGE_SECONDS, node.start)
        else:
            self._later(0.05, 3.0, node.start)

    def _restart_twice(self, node: SimNode) -> Iterator[float]:
        """Restart a node and crash it again. It must remember the data loss that it detected."""
        yield self._rng.uniform(0.05, 1.0)
        node.start()
        yield self._rng.uniform(0.01, 0.5)
        node.crash()
        self._restart_later(node)

    def _crash(self, node: SimNode | None, record: _Record) -> None:
        if node is not None and self._budget.can_crash(node):
            record()
            node.crash(power_loss=self._rng.random() < 0.3)
            self._restart_later(node)

    def _learner_departure(self, record: _Record) -> None:
        """Stop a learner for about `dead_voter_timeout`, so that its return may race with its removal."""
        running = self._world.running_nodes()
        learners = [it for it in running if it.core and it.replica in it.configuration.learners]
        if learners and self._budget.can_lose(node := self._rng.choice(learners)):
            record()
            self._budget.expect_removal(node, _LONG_OUTAGE_SECONDS[1])
            node.crash()
            self._later(5.0, _LONG_OUTAGE_SECONDS[1], node.start)

    def _new_identity(self, record: _Record) -> None:
        """Restart a node as a new peer with an empty disk, at its old address or at a new one."""
        node = self._world.random_node()
        if node is not None and self._budget.can_lose(node):
            record()
            node.crash(power_loss=self._rng.random() < 0.3)
            node.lose_identity(keeps_address=self._rng.random() < 0.6)
            self._later(0.05, 1.0, node.start)

    def _power_failure(self, record: _Record) -> None:
        """Cut the power of all machines at once."""
        if self._world.scenario.is_volatile:
            return
        record()
        for node in self._world.nodes:
            node.crash(power_loss=True)
        for node in self._world.nodes:
            self._later(0.05, 3.0, node.start)

    def pause(self, node: SimNode) -> None:
        """Pause a node for a random time, without counting that as a fault."""
        self._pause(node, lambda: None)

    def restart(self, node: SimNode) -> None:
        """Crash or shut down a node and start it again, unless the group cannot spare it now."""
        if node.is_serving and not node.closing:
            stop = self._rng.choice((self._crash, self._shutdown))
            # The budget counts a volatile log as intact during a shutdown, so frequent ones exceed it.
            (self._crash if self._world.scenario.is_volatile else stop)(node, lambda: None)

    def _shutdown(self, node: SimNode | None, record: _Record) -> None:
        """Close the group gracefully on a node, exit the process and restart it later."""
        if node is None or not node.is_serving or not self._budget.can_shut_down(node):
            return
        record()
        # A volatile replica leaves the group. A durable one may be replaced.
        self._budget.expect_removal(node)
        node.closing = True
        loop, group = node.loop, node.group

        async def close() -> None:
            assert group is not None
            await group.close()
            self._world.scheduler.soon(exit_process)

        def exit_process() -> None:
            if node.loop is loop:
                node.crash(persist_write=True)
                self._restart_later(node)

        node.spawn(close)

    def _pause(self, node: SimNode | SimClient | None, record: _Record) -> None:
        loop = node.loop if node is not None else None
        if loop is not None and not loop.is_paused:
            record()
            loop.pause()
            self._later(0.2, 4.0, loop.resume)

    def _suspend(self, record: _Record) -> None:
        node = self._world.random_node()
        if node is not None and node.loop is not None and not node.loop.is_paused:
            self._pause(node, record)
            node.loop.suspend()

    def _deposed_leader(self, record: _Record) -> Iterator[float]:
        """Suspend and isolate the leader, and wake it once its successor has committed a command.

        Its timers have stood still, so it leads on for an election timeout. Only workers reach it.
        """
        world, node = self._world, self._world.random_leader()
        if node is None or (loop := node.loop) is None or loop.is_paused or node.core is None:
            return
        record()
        term, cluster = node.core.view.term, world.ledger.cluster(node.cluster_id)
        others = [other.peer for other in world.nodes if other is not node]
        heal = world.network.partition([node.peer], others, one_way=False)
        loop.suspend()
        deadline = world.now + _MAX_SUSPENSION_SECONDS
        while world.now < deadline and not any(
            entry.term > term and entry.kind is EntryKind.COMMAND
            for entry in cluster.committed[-1:]
        ):
            yield 0.01
        loop.resume()
        world.on_deposed_leader_resumed()
        self._later(0.1, 1.0, heal)

    def _move(self, record: _Record) -> Iterator[float]:
        """Move a node's disk to another host, without its worker. Often depose the leader next."""
        node = self._world.random_node()
        if node is None or not self._budget.can_crash(node):
            return
        record()
        node.crash()
        node.witness_files = SimWitnessFiles(node.disk)
        yield self._rng.uniform(0.05, 1.0)
        node.start()
        if self._rng.random() < 0.5:
            yield self._rng.uniform(0.2, 1.5)
            yield from self._deposed_leader(partial(self._record, "deposed leader"))

    def _clock_drift(self, node: SimNode | SimClient | None, record: _Record) -> None:
        if node is not None and node.loop is not None:
            record()
            node.loop.set_clock_rate(self._rng.uniform(*self._world.scenario.clock_rates))

    def _clock_jump(self, node: SimNode | SimClient | None, record: _Record) -> None:
        """Move a wall clock forward or back by a second, a minute or a year."""
        if node is not None and node.loop is not None:
            record()
            sign = self._rng.choice((1, -1))
            node.loop.wall_offset_ms += sign * self._rng.choice((1_000, 60_000, 31_536_000_000))

    # -- network ------------------------------------------------------------------------------------

    def _partition(self, record: _Record) -> None:
        record()
        peers = [node.peer for node in self._world.nodes]
        inside = set(self._rng.sample(peers, self._rng.randrange(1, len(peers))))
        self._isolate(inside, 0.3, 4.0)

    def _isolate_leader(self, record: _Record) -> None:
        """Isolate the leader and send it commands, which the next leader will overwrite."""
        node = self._world.random_leader()
        if node is None:
            self._later(0.1, 1.0, partial(self._isolate_leader, record))
            return
        record()
        self._isolate({node.peer}, 1.5, 4.0)
        for _ in range(2):
            if node.is_serving and self._world.scenario.has_map:
                command = Map.Insert("cut off", self._rng.getrandbits(30))
                self._clients.send(ONE_SHOT_CLIENT, node, command)

    def _one_way_partition(self, record: _Record) -> None:
        """Block either the outgoing or the incoming traffic of one node."""
        node = self._world.random_node()
        if node is None:
            return
        record()
        others = {other.peer for other in self._world.nodes if other is not node}
        inside = {node.peer} if self._rng.random() < 0.5 else others
        self._isolate(inside, 0.3, 3.0, one_way=True)

    def _isolate(
        self, inside: set[bytes], low: float, high: float, *, one_way: bool = False
    ) -> None:
        """Partition some peers from the rest for `low` to `high` virtual seconds."""
        outside = [node.peer for node in self._world.nodes if node.peer not in inside]
        heal = self._world.network.partition(sorted(inside), outside, one_way=one_way)
        self._later(low, high, heal)

    def _slow_network(self, record: _Record) -> None:
        node = self._world.random_node()
        if node is not None:
            record()
            extra_delay = self._world.network.extra_delay
            extra_delay[node.peer] = self._rng.uniform(0.02, 0.3)
            self._later(0.5, 4.0, lambda: extra_delay.pop(node.peer, None))

    def _connection_reset(self, record: _Record) -> None:
        links = [link for link in self._world.network.links if link.other_end is not None]
        if not links:
            return
        record()
        link = self._rng.choice(links)
        for end in (link, link.other_end):
            if end is not None:
                self._world.scheduler.after(
                    self._rng.random() * 0.5, partial(end.reset, died=False)
                )

    # -- client processes ---------------------------------------------------------------------------

    def _client_crash(self, record: _Record) -> None:
        client = self._world.random_client()
        if client is not None:
            record()
            client.crash(power_loss=self._rng.random() < 0.3)
            self._later(0.05, 3.0, client.start)

    def _client_partition(self, record: _Record) -> Iterator[float]:
        """Slow a client's traffic, and then cut it off from some or all nodes, in one or both ways.

        The last replies before the partition are late, so a holder may overestimate its lease.
        """
        client, network, rng = self._world.random_client(), self._world.network, self._rng
        if client is None:
            return
        record()
        network.extra_delay[client.peer] = rng.uniform(0.0, 0.3)
        yield rng.uniform(0.0, 1.5)
        network.extra_delay.pop(client.peer, None)
        nodes = [node.peer for node in self._world.nodes]
        sides = [[client.peer], rng.choice((nodes, nodes, rng.sample(nodes, len(nodes) // 2)))]
        rng.shuffle(sides)
        self._later(0.5, 4.0, network.partition(sides[0], sides[1], one_way=rng.random() < 0.3))

    def _client_slow_link(self, record: _Record) -> None:
        client, rates = self._world.random_client(), self._world.network.rates
        if client is not None:
            record()
            rates[client.peer] = self._rng.uniform(500, 5000)
            self._later(2.0, 8.0, lambda: rates.pop(client.peer, None))

    def _client_in_minority(self, record: _Record) -> Iterator[float]:
        """Isolate a node. When it has fallen behind, let a client reach only that node."""
        client, node = self._world.random_client(), self._world.random_node()
        if client is None or node is None:
            return
        record()
        self._isolate({node.peer}, 3.0, 4.0)
        yield self._rng.uniform(0.3, 1.0)
        others = [other.peer for other in self._world.nodes if other is not node]
        self._later(2.0, 3.0, self._world.network.partition([client.peer], others, one_way=False))

    # -- disks --------------------------------------------------------------------------------------

    def _slow_disk(self, record: _Record) -> None:
        self._slow_down(self._world.random_node(), record, 0.05)

    def _slow_leader_disk(self, record: _Record) -> None:
        """Make the leader's writes slow enough that it hands over."""
        self._slow_down(self._world.random_leader(), record, 0.6)

    def _slow_down(self, node: SimNode | None, record: _Record, least: float) -> None:
        if node is not None:
            record()
            node.disk.commit_seconds = (least, least + self._rng.uniform(0.05, 0.95))

            def recover() -> None:
                node.disk.commit_seconds = NORMAL_COMMIT_SECONDS

            self._later(0.5, 3.0, recover)

    def _sync_failure(self, record: _Record) -> None:
        """Fail the next commit. Its data reaches the disk in half of the cases."""
        node = self._world.random_node()
        if node is None or node.disk.volatile:
            return
        disk = node.disk

        def fail_once() -> bool:
            record()
            disk.sync_failure = None
            return self._rng.random() < 0.5

        disk.sync_failure = fail_once

    def _disk_full(self, record: _Record) -> None:
        node = self._world.random_node()
        if node is not None and not node.disk.volatile:
            record()
            node.disk.full = True

            def free_space() -> None:
                node.disk.full = False

            self._later(0.3, 3.0, free_space)

    def _torn_write(self, record: _Record, retries: int = 100) -> None:
        """Crash a node during a write, so that only a prefix of the last segment reaches the disk."""
        writing = [
            node
            for node in self._world.running_nodes()
            if node.worker is not None and node.worker.in_flight and self._can_lose_disk(node)
        ]
        if not writing:
            if retries:
                retry = partial(self._torn_write, record, retries - 1)
                self._world.scheduler.after(0.007, partial(self._if_active, retry))
            return
        node = self._rng.choice(writing)
        last = node.store.last
        node.crash(persist_write=True, power_loss=self._rng.random() < 0.5)
        if node.store.last > last:
            record()
            corrupt_tail(node.disk, tear, self._rng)
        self._restart_later(node)

    def _corrupt_tail(self, record: _Record) -> None:
        """Corrupt the last entries of a log. They may be acknowledged or change the configuration."""
        node = self._choose_victim()
        if node is not None:
            record()
            node.crash()
            last_config = max(node.store.hard_state.configs, default=1)
            # A long tail takes the leader several writes to replace.
            long_tail = max(1, node.store.last - self._rng.randrange(_MAX_CORRUPT_TAIL))
            start = self._rng.choice((node.store.last, last_config, long_tail))
            corrupt_tail(node.disk, flip_bit_near_end, self._rng, start)
            self._run_script(self._restart_twice(node))

    def _bit_flip(self, record: _Record) -> None:
        """Flip one bit anywhere in a log."""
        node = self._choose_victim()
        if node is not None:
            record()
            node.crash()
            corrupt_random_segment(node.disk, flip_bit, self._rng)
            self._restart_later(node)

    def _corrupt_snapshot(self, record: _Record) -> None:
        """Destroy snapshot files. The node notices that when it restarts or a peer downloads one."""
        node = self._world.random_leader() if self._rng.random() < 0.5 else self._choose_victim()
        if node is None or node.disk.contents is None or not self._can_lose_disk(node):
            return
        if (recorded := node.disk.contents.snapshot) is not None:
            record()
            corrupt_snapshots(node.disk, recorded.name, self._rng)
            if self._rng.random() < 0.5:
                node.crash()
                self._restart_later(node)

    def _disk_wipe(self, record: _Record) -> None:
        """Erase a disk. The node rejoins as a new replica."""
        node = self._choose_victim()
        if node is not None:
            record()
            node.crash()
            node.disk.wipe()
            self._restart_later(node)

    def _disk_rollback(self, record: _Record, retries: int = 20) -> None:
        """Take an image of a disk and restore it a moment later, if that loses entries."""
        node = self._world.random_node()
        if node is None:
            return
        image = node.disk.image()

        def restore() -> None:
            if not self._try_rollback(node, image, record) and retries:
                self._disk_rollback(record, retries - 1)

        self._later(0.1, 2.0, restore)

    def _try_rollback(self, node: SimNode, image: DiskImage, record: _Record) -> bool:
        """Restore an image if the budget allows it. Return whether it was restored."""
        if not node.is_up or image.contents is None or node.disk.contents is None:
            return False
        old, new = image.contents.hard_state, node.disk.contents.hard_state
        same_replica = (old.store, old.incarnation, old.cluster_id) == (
            new.store,
            new.incarnation,
            new.cluster_id,
        )
        same_vote = (old.term, old.voted_for) == (new.term, new.voted_for)
        loses_entries = image.contents.last < node.disk.contents.last
        if not (same_replica and same_vote and loses_entries and self._can_lose_disk(node)):
            return False
        if not self._budget.is_replicated_elsewhere(node):
            return False
        record()
        node.crash(persist_write=False)
        node.disk.roll_back(image)
        self._world.ledger.rolled_back.add(node.replica)
        self._restart_later(node)
        return True

    def _lost_writes(self, record: _Record, retries: int = 20) -> None:
        """Make an engine silently drop its latest commits. Only the watermark reveals the loss."""
        node = self._world.random_node()
        if node is None or node.disk.contents is None:
            return
        data, store = node.disk.data, node.disk.contents.hard_state.store
        earlier, commits = node.disk.image(), data.commits

        def lose() -> None:
            contents = node.disk.contents
            # The copy is meaningless if the disk or the log has been replaced since.
            same_log = contents is not None and contents.hard_state.store == store
            has_new_commits = same_log and node.disk.data is data and data.commits > commits
            if not (has_new_commits and self._try_losing_writes(node, earlier, record)) and retries:
                self._lost_writes(record, retries - 1)

        # Keep the window short. A longer one would also lose hard state, which no peer can repair.
        self._later(0.02, 0.3, lose)

    def _try_losing_writes(self, node: SimNode, earlier: DiskImage, record: _Record) -> bool:
        """Restore earlier engine data if the loss is detectable. Return whether it was restored."""
        store = node.live_store
        if (
            store is None
            or store.closed
            or not store.has_opened_log
            or not self._can_lose_disk(node)
        ):
            return False
        record()
        store.idle()  # updates the watermark, which may lag by a second and would then hide the loss
        node.crash(persist_write=False)
        node.disk.lose_writes(earlier, self._world.ledger.cluster(node.cluster_id).committed)
        self._run_script(self._restart_twice(node))
        return True

    def _choose_victim(self) -> SimNode | None:
        """Return a random running node whose disk the group can afford to lose."""
        candidates = list(filter(self._can_lose_disk, self._world.running_nodes()))
        return self._rng.choice(candidates) if candidates else None

    def _can_lose_disk(self, node: SimNode) -> bool:
        return not node.disk.volatile and self._budget.can_lose(node)
