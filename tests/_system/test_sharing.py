"""A brief reader, such as a virus scanner or another group's thread, fails no write on Windows."""

from pathlib import Path
from threading import Timer

import pytest

from mosaik import ConsensusConfig
from mosaik.machines import Counter
from tests.support.members import Members


@pytest.mark.real_time
async def test_node_runs_while_each_renamed_file_is_being_read(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace = Path.replace
    readers: dict[Path, Timer] = {}

    def replace_while_read(source: Path, target: Path) -> Path:
        if source not in readers:
            readers[source] = Timer(0.05, source.open("rb").close)
            readers[source].start()
        return replace(source, target)

    monkeypatch.setattr(Path, "replace", replace_while_read)
    alone = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    member = await members.start(network={}, consensus=alone)
    group = member.group
    await group.execute(Counter.Increment(1))
    await group.snapshot()
    await member.stop()
    for reader in readers.values():
        reader.join()
    assert len(readers) >= 3  # the watermark, the manifest and the snapshot
