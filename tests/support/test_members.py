"""The harness refuses a setting that would have no effect."""

from pathlib import Path

import pytest

from tests.support.members import DISKLESS, SERVING, Members, Settings


@pytest.mark.parametrize("preset", [DISKLESS, SERVING], ids=["fake node", "network"])
async def test_member_with_running_node_refuses_another_directory(
    members: Members, preset: Settings, tmp_path: Path
) -> None:
    member = await members.add(preset)
    with pytest.raises(ValueError, match="would ignore `directory`"):
        await member.start(directory=tmp_path)
