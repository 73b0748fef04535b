"""The interface of a benchmarked system: its three members, and its side of the client process."""

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final, Literal, NamedTuple, Protocol

import msgspec

from bench.load import KEYS

__all__ = ["RANGE_KEYS", "WATCHED_KEYS", "Done", "Route", "Send", "System", "Target", "Workload"]

#: The keys that a ``range`` reads, and those that each connection of a ``watch`` follows.
RANGE_KEYS: Final = 1000
WATCHED_KEYS: Final = 20

#: Starts the operation with this number.
type Send = Callable[[int], None]
#: Reports an operation's start time, from ``perf_counter``, and whether it succeeded.
type Done = Callable[[float, bool], None]


class Workload(msgspec.Struct, frozen=True):
    """One operation, with a fixed number in flight and values of a size in bytes.

    Reads are linearizable. With mosaik, ``put`` and ``get`` are futures of the `Client` itself. The others
    go through `KV` to a store that holds all ``keys``, and may use several connections.
    See `bench.groups.callers`.
    """

    operation: Literal["put", "get", "write", "read", "mix", "swap", "range", "watch"]
    outstanding: int
    value_size: int = 112
    connections: int = 1
    keys: int = KEYS

    @property
    def weight(self) -> int:
        """What an operation counts for in rates and CPU times: a ``watch`` counts each of its events."""
        return self.connections * WATCHED_KEYS if self.operation == "watch" else 1

    def values(self) -> list[bytes]:
        """Return a random value for each key. They are the same for every system."""
        generator = Random(0)
        return [generator.randbytes(self.value_size) for _ in range(self.keys)]


class Route(NamedTuple):
    """The address that a member listens on, and the one that others dial. A relay may connect them."""

    listen: str
    public: str


class Target(msgspec.Struct, frozen=True):
    """What the client process needs to reach a running system.

    Attributes:
        module: The module whose ``connect(target, workload, done)`` provides a `Send` function.
        addresses: The members' addresses. The client uses the first, if it has the choice.
        options: Further settings of that module.
        wrapper: A prefix of the client's command.
    """

    module: str
    addresses: list[str]
    options: dict[str, str] = {}
    wrapper: Sequence[str] = ()


class System(Protocol):
    """A system under test. It is started and stopped for each of the alternating runs.

    Attributes:
        name: Its name and version.
        pids: The process ids of the running members.
        addresses: The address at which a client reaches each member.
    """

    name: str
    pids: list[int]
    addresses: list[str]

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start three members, with their data in a directory. They may use up to six routes.

        Raises:
            NotRun: A required program or package is missing.
        """
        ...

    async def leader(self) -> int:
        """Wait for a leader, and return its position in `pids` and `addresses`."""
        ...

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client that dials these members."""
        ...

    async def stop(self) -> None:
        """Kill the members."""
        ...
