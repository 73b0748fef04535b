"""The interface through which groups, clients and watches decode the results and events of a `Machine`.

`mosaik.machines.machine.returned` implements it.
"""

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, Protocol

from mosaik.state_machine.values.result_codec import ResultCodec


class ReturnedReader(Protocol):
    """Decodes the results and events of a `Machine` that were written under one schema in the log."""

    @cached_property
    def codec(self) -> ResultCodec:
        """The codec that decodes any result, and encodes the results of queries."""
        ...

    @cached_property
    def unreadable(self) -> Mapping[type, str]:
        """The command classes whose results this process's code could not decode, each with the reason."""
        ...

    @cached_property
    def listed_records(self) -> Any:
        """The type annotation by which events are decoded for a watch that was given no type."""
        ...

    def read_result(self, encoded: bytes, call: object) -> Any:
        """Decode the result or the rejection of a call, as the types that this process's code declares."""
        ...

    def event_reader(self, of: Any) -> Callable[[bytes], Any]:
        """Return a function that decodes an event's value, and checks that it has the type ``of``."""
        ...
