"""Operators correct rows that clients also write, under the built-in faults."""

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from dataclasses import dataclass

from mosaik import EncryptionKey, Machine, command, query
from mosaik.client.corrections import RowEdit
from mosaik.errors import DialError, Offline, OutcomeUnknown, QueryOffline, Rejected
from mosaik.testing import assert_replicas_agree
from tests.campaigns.faults import BUILT_IN, Fault
from tests.campaigns.workload import FREQUENT_SNAPSHOTS, Caller, Workload

_ROWS = 8


@dataclass
class Tally:
    written: int = 0
    corrected: int = 0


class Tallies(Machine, name="tallies"):
    rows: dict[int, Tally] = {}
    corrections: int = 0

    @command
    def write(self, key: int) -> None:
        old = self.rows.get(key, Tally())
        self.rows[key] = Tally(old.written + 1, old.corrected)

    @query
    def totals(self) -> tuple[int, int]:
        return sum(each.written for each in self.rows.values()), self.corrections

    def on_correction(self, attribute: str, key: object, before: object, after: object) -> None:
        self.corrections += 1


class Corrections(Workload):
    """Each acknowledged correction is applied once, none undoes a write, and the members stay equal."""

    name = "corrections"
    machine = f"{__name__}:{Tallies.__name__}"
    snapshots = FREQUENT_SNAPSHOTS

    async def open(self, stack: AsyncExitStack) -> None:
        self._client = await stack.enter_async_context(self.group.client())
        # The workload `backups` encrypts the nodes that it shares.
        key_file = self.cluster.nodes[0].read_config().storage.encryption_key_file
        self._key = EncryptionKey.from_file(key_file) if key_file else None
        self._operator = await stack.enter_async_context(self.group.operator())
        for key in range(_ROWS):
            await self._client.execute(Tallies.write(key))
            self.counts["writes"] += 1

    def callers(self) -> list[Caller]:
        return [self._write, self._correct, self._correct]

    async def _write(self) -> None:
        await self.think(0.05)
        await self._client.execute(Tallies.write(self.rng.randrange(_ROWS)))
        self.counts["writes"] += 1

    async def _correct(self) -> None:
        await self.think(0.05)
        edit = RowEdit("rows", self.rng.randrange(_ROWS), {"corrected": self.rng.getrandbits(30)})
        try:
            preview = await self._operator.preview_correction(
                [edit], reason="campaign", encryption_key=self._key
            )
            await self._operator.apply_correction(preview)
        except (Rejected, Offline, QueryOffline, DialError, OutcomeUnknown) as error:
            self.counts[type(error).__name__] += 1
        else:
            self.counts["corrections"] += 1

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn(self.fault_rng.sample(BUILT_IN, len(BUILT_IN))):
            yield fault

    async def check(self) -> None:
        counts = self.counts
        written, corrected = await self._client.query(Tallies.totals())
        assert written == counts["writes"], (written, counts)
        assert 0 <= corrected - counts["corrections"] <= counts["OutcomeUnknown"], (
            corrected,
            counts,
        )
        await assert_replicas_agree(map(self.group.through, self.cluster))

    async def finish(self) -> None:
        assert self.counts["corrections"], "no correction was applied"
