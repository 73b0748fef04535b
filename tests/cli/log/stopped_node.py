"""A stopped node whose configuration no longer matches its log."""

from pathlib import Path

from mosaik.cli import main
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter
from mosaik.primitives.entry import EntryKind, seal
from mosaik.protocol.identity.config import GroupConfig
from mosaik.storage import LogIdentity, open_storage
from mosaik.transport.identity import Identity

SETTINGS = """
[network]
name = "test"
data_dir = "node"
[storage]
url = '{storage}'
[group]
key_file = '{key}'
machine = "mosaik.machines:Counter"
[consensus]
heartbeat_interval = {heartbeat}
"""


class StoppedNode:
    """A stopped node whose configuration changed after it wrote its log, to a store given by URL."""

    def __init__(self, directory: Path, storage: str, *, at: str | None = None) -> None:
        key_file, self.settings = directory / "group.key", directory / "mosaik.toml"
        key = GroupKey.generate()
        key.write_file(key_file)
        identity = Identity.in_directory(directory / "node")
        group = GroupConfig(key, ConsensusConfig(), Counter().signature())
        self.log = LogIdentity(
            group=group.group_id,
            peer=identity.peer,
            key=key.fingerprint,
            components=group.components,
        )
        store = open_storage(at or storage, peer=identity.peer)
        store.log(self.log).append([seal(EntryKind.COMMAND, 1, 1, 0, b"x", 0)])
        store.close()
        identity.close()
        text = SETTINGS.format(storage=storage, key=key_file, heartbeat=0.25)
        self.settings.write_text(text)

    def rebind(self, *arguments: str) -> int:
        return main(["log", "rebind", *arguments, "--config", str(self.settings)])
