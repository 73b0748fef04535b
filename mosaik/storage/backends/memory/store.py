"""`InMemoryLogStore`."""

from contextlib import ExitStack

from mosaik.storage.adapter.builtin import LogStore
from mosaik.storage.backends.memory.engine import MemoryEngine
from mosaik.storage.engine import Engine
from mosaik.storage.protocol import C_contra
from mosaik.storage.url import StorageURL


class InMemoryLogStore(LogStore[C_contra]):
    """A volatile `Storage`, the same as ``"memory"``. It is the default if no storage is configured."""

    durable: bool = False
    _plugin = "mosaik.storage.backends.memory.engine:plugin"

    def __init__(self) -> None:
        super().__init__(StorageURL(scheme="memory"))

    def _connect(self, resources: ExitStack) -> Engine:
        engine = MemoryEngine()
        resources.callback(engine.close)
        return engine
