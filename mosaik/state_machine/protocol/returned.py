"""What groups, clients and watches need from `mosaik.machines.machine.returned`."""

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, Protocol

from mosaik.state_machine.values.result_codec import ResultCodec


class ReturnedReader(Protocol):
    """Reads the results and events of a `Machine` while one spec is in force."""

    @cached_property
    def codec(self) -> ResultCodec:
        """The codec that decodes any result, and encodes the results of queries."""
        ...

    @cached_property
    def unreadable(self) -> Mapping[type, str]:
        """Why this code could not read the result of a command, by the class of its calls."""
        ...

    @cached_property
    def listed_records(self) -> Any:
        """The annotation of the events that a watch without a type gets."""
        ...

    def read_result(self, encoded: bytes, call: object) -> Any:
        """Decode the result or the rejection of a call, with the types of this code."""
        ...

    def event_reader(self, of: Any) -> Callable[[bytes], Any]:
        """Return a function that decodes an event's value, and checks that it has the type ``of``."""
        ...
