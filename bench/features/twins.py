"""Runs the methods of a `Machine` in a group, and on plain Python objects as their baseline."""

import inspect
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple, get_args, get_type_hints

import msgspec
import pydantic

from bench.features.row import Row, same
from mosaik import Group, Machine, command, query


class Twin(Machine, name="twin"):
    """A machine with the calls that `Twins` needs. A subclass adds the query ``digest``."""

    calls: int = 0

    @query
    def nothing(self) -> None:
        """Cost what every query costs."""

    @command
    def touch(self) -> None:
        """Cost what every command costs."""
        self.calls += 1


class Twins(NamedTuple):
    """A `Twin` in a group, and the same attributes on a plain object."""

    machine: Any
    group: Group[Any, Any, Any]
    plain: SimpleNamespace

    async def execute(self, method: Any, *arguments: object) -> None:
        """Run a command on both."""
        await self.group.execute(method(*arguments))
        self._body(method)(self.plain, *arguments)

    def query(self, name: str, method: Any, *arguments: object) -> Row:
        """Return the row of a query, whose results must agree."""
        return self._row(name, self.group.query, self.machine.nothing, method, arguments)

    def command(self, name: str, method: Any, *arguments: object) -> Row:
        """Return the row of a command, after which the states must agree too."""

        async def check(outcome: Any, result: object) -> bool:
            ours = await self.group.query(self.machine.digest())
            theirs = self._body(self.machine.digest)(self.plain)
            return outcome.result == result and same(ours, theirs)

        row = self._row(name, self.group.execute, self.machine.touch, method, arguments)
        return row._replace(check=check)

    def _body(self, method: Any) -> Any:
        return inspect.getattr_static(self.machine, method.__name__.rpartition(".")[2]).function

    def _row(
        self, name: str, send: Any, empty: Any, method: Any, values: tuple[object, ...]
    ) -> Row:
        function = self._body(method)
        encode, decode = codec(get_type_hints(function)["return"])

        async def baseline() -> object:
            await send(empty())
            return decode(encode(function(self.plain, *values)))

        return Row(name, lambda: send(method(*values)), baseline, "plain objects")


def codec(annotation: Any) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    """Return the fastest usual encoder and decoder of a type: Pydantic's for models, else msgspec's."""
    if any(hasattr(each, "model_fields") for each in get_args(annotation)):
        adapter = pydantic.TypeAdapter[Any](annotation)
        return adapter.dump_json, adapter.validate_json
    return msgspec.msgpack.encode, msgspec.msgpack.Decoder(annotation).decode
