"""The sizes in the contract of a store are those of the code, and those that a store receives."""

import re
from typing import Final

import msgspec
import pytest

from mosaik.admin import repair
from mosaik.consensus.parameters import CATCH_UP_FACTOR, Parameters
from mosaik.groups import ConsensusConfig
from mosaik.machines import Counter
from mosaik.primitives.encryption import OVERHEAD
from mosaik.primitives.entry import HEADER_SIZE, MAX_ENTRY_SIZE
from mosaik.primitives.machine_spec import MAX_SPEC_BYTES
from mosaik.replica.log import repair_fetch
from mosaik.storage import Batch, open_storage
from mosaik.storage.adapter import packing, search, single_entries, state_record
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.storage.framework.format import metadata, segments
from mosaik.storage.writer import MAX_TRANSACTION
from mosaik.testing.storage.builders import make_entries
from tests.docs.pages import DOCS
from tests.storage.adapter.stores import DictStore
from tests.storage.support import PEER, identity
from tests.support.members import Members

UNITS: Final = {"KiB": 1 << 10, "MiB": 1 << 20, "bytes": 1, "entries": 1, "indexes": 1, "logs": 1}
USUAL_STATE: Final = 4 << 10


class Measured(DictStore):
    largest_state = 0
    largest_batch = 0

    def write(self, batch: Batch) -> None:
        self.largest_state = max(self.largest_state, len(batch.state))
        self.largest_batch = max(self.largest_batch, sum(len(data) for _, data in batch.entries))
        super().write(batch)


def sizes_in(heading: str) -> list[int]:
    page = (DOCS / "reference" / "custom-stores.md").read_text("utf-8")
    section = page.partition(f"### {heading}")[2].partition("\n#")[0]
    found = re.findall(rf"(\d[\d,]*) ({'|'.join(UNITS)})", section)
    return [int(number.replace(",", "")) * UNITS[unit] for number, unit in found]


def test_contract_of_a_packed_store_shows_the_sizes_of_the_code() -> None:
    assert sizes_in("Packed stores") == [
        *(SEGMENT_SIZE, OVERHEAD),
        search._READ_BYTES,
        packing.MAX_GROUPS,
    ]


def test_contract_shows_the_sizes_of_the_code() -> None:
    defaults = {each.name: each.default for each in msgspec.structs.fields(Parameters)}
    window = ConsensusConfig().parameters(b"", volatile=False).window_bytes
    batch = max(defaults["write_bytes"], MAX_TRANSACTION)
    assert sizes_in("Sizes") == [
        *(MAX_ENTRY_SIZE, OVERHEAD),
        *(USUAL_STATE, MAX_SPEC_BYTES, state_record.state_codec._codec.limit, metadata._HEAD.size),
        *(batch, batch // HEADER_SIZE, 2 * MAX_ENTRY_SIZE),
        single_entries._MAX_READ,
        *(CATCH_UP_FACTOR * batch, CATCH_UP_FACTOR * window),
        max(segments._READ_SIZE, repair_fetch._MAX_RESPONSE_BYTES),
        repair._MAX_READ,
    ]


@pytest.mark.slow
def test_largest_entry_reaches_a_store_with_the_documented_size() -> None:
    store = Measured()
    with open_storage(store, peer=PEER) as opened:
        opened.log(identity()).append(make_entries(1, size=MAX_ENTRY_SIZE - HEADER_SIZE))
    assert store.largest_batch == MAX_ENTRY_SIZE


@pytest.mark.slow
async def test_state_record_of_three_members_has_the_usual_size(members: Members) -> None:
    store = Measured()
    await members.form(2)
    group = await (await members.add(storage=store)).start()
    await group.execute(Counter.Increment(1))
    await group.snapshot()
    assert 0 < store.largest_state <= USUAL_STATE
