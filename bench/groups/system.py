"""The interface of a benchmarked system: its three members, and its side of the client process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Literal, NamedTuple, Protocol

import msgspec

__all__ = ["Done", "Route", "Send", "System", "Target", "Workload"]

#: Starts the operation with this number.
Send = Callable[[int], None]
#: Reports an operation's start time, from ``perf_counter``, and whether it succeeded.
Done = Callable[[float, bool], None]


class Workload(msgspec.Struct, frozen=True):
    """Puts or linearizable gets, with a fixed number in flight and values of a size in bytes."""

    operation: Literal["put", "get"]
    outstanding: int
    value_size: int = 112
    is_random: bool = False

    @property
    def is_small_put(self) -> bool:
        """Whether it puts values of less than 1 KiB."""
        return self.operation == "put" and self.value_size < 1024

    @property
    def value(self) -> bytes:
        """The value that a put stores."""
        return Random(0).randbytes(self.value_size) if self.is_random else b"v" * self.value_size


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
    """

    module: str
    addresses: list[str]
    options: dict[str, str] = {}


class System(Protocol):
    """A system under test. It is started and stopped for each of the alternating runs.

    Attributes:
        name: Its name and version.
        runs_all: It runs all workloads. Otherwise it runs only the puts of small values.
        pids: The process ids of the running members.
        addresses: The address at which a client reaches each member.
    """

    name: str
    runs_all: bool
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
