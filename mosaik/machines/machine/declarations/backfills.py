"""The `backfill` decorator, for a method that visits every item of a large attribute in the background.

A backfill's call is encoded like a command's, is part of the same schema, and is stored in a timer. So a new
backfill comes into force as an addition, and a running one survives changes of the code as any timer does.
"""

from collections.abc import Callable, Mapping
from typing import Any, Concatenate, Final, Protocol

import msgspec

from mosaik._util.annotations import keyword_only_names, signature_of
from mosaik.encoding.annotations import bare_type, union_members, variables_of
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.declarations.methods import TypedMethod
from mosaik.machines.machine.declarations.state import Attribute
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.table import Table


class Backfill(InternalCommand):
    """A call of a method that is decorated with `backfill`, such as ``Trail.anonymize(email)``.

    Pass it to `MachineContext.start`. The leader then runs the method for each item of an attribute.
    """

    __slots__ = ()


class BackfillMethod(TypedMethod[Any, Any]):
    """A method that is decorated with `backfill`, and so is called for each item of the attribute `over`.

    It takes the item's key and value, and then the arguments with which the backfill was started.
    """

    leading_parameters = 3

    def __init__(self, function: Callable[..., Any], over: str, name: str | None) -> None:
        super().__init__(function, Backfill, name, 1)
        self.over: Final = over
        parameters = [*signature_of(function).parameters.values()]
        if sum(each.kind <= each.POSITIONAL_OR_KEYWORD for each in parameters) < 3:
            raise ConfigError(
                f"the backfill {function.__name__} must take a key and a row, as in "
                f"`def {function.__name__}(self, key: KEY, row: ROW) -> None`"
            )

    def source_in(self, attributes: Mapping[str, Attribute]) -> str:
        """Return the name under which the attribute that this backfill visits is stored.

        Raise `ConfigError` unless that attribute is a `Table`, or a dict whose items are stored separately.
        """
        mappings = {it.label: name for name, it in attributes.items() if _has_keyed_rows(it)}
        if self.over not in mappings:
            raise ConfigError(
                f"the backfill {self.function.__name__} is over {self.over!r}, which must be a Table, "
                f"or a dict with a row per key. There are: {', '.join(mappings) or 'none'}"
            )
        return mappings[self.over]

    def visitor(self, machine: Any, call: Any) -> Callable[[Any, Any], None]:
        """Return a function of key and row that runs this backfill on `machine` with `call`'s arguments."""
        function = self.function
        named: dict[str, Any] = msgspec.structs.asdict(call)
        keywords = keyword_only_names(function)
        positional = [named.pop(name) for name in [*named] if name not in keywords]

        def visit(key: Any, row: Any) -> None:
            # Copy the arguments for each row. Otherwise a change to them would reach the other rows of the
            # slice.
            others = copy_value(named) if named else named
            if function(machine, key, row, *map(copy_value, positional), **others) is not None:
                raise CodecError(
                    f"the backfill {function.__name__} returned a value, which would not be stored. "
                    f"Modify the row, or assign self.{self.over}[key]"
                )

        return visit

    def refuse_as_command(self, _machine: Any, _call: Any) -> None:
        raise CodecError(
            f"{self.function.__name__} is a backfill; pass it to self.context.start() in a command"
        )


def _has_keyed_rows(attribute: Attribute) -> bool:
    if attribute.index is not None or len([*union_members(bare_type(attribute.of))]) > 1:
        return False
    # A generic machine is checked once it has its arguments.
    return attribute.has_rows(dict) or attribute.has_rows(Table) or bool(variables_of(attribute.of))


class _BackfillDecorator(Protocol):
    def __call__[K, V, **P](
        self, method: Callable[Concatenate[Any, K, V, P], None], /
    ) -> TypedMethod[Callable[P, Backfill], Callable[Concatenate[K, V, P], None]]: ...


def backfill(over: str, *, name: str | None = None) -> _BackfillDecorator:
    """Declare a method of a `Machine` that the leader calls for each row of an attribute, between commands.

    Use it to update a large dict or `Table` in the background.

    The method takes the row's key, its value, and then annotated arguments as a command does. It may do all
    that a command may, and returns None. `MachineContext.start` starts the backfill, for all rows or for a
    range of a `Table`.

    Each key that exists from the start of the backfill until the backfill reaches it is visited
    exactly once, even if the leader changes. The method sees the key's value at that moment. A key
    that is added after the start may or may not be visited. If the method raises, even `Rejected`,
    the backfill stops before that row, and is retried as a failed timer is.

    To delete a row, write ``del self.visits[key]``. To change a frozen record, assign a new record to
    ``self.visits[key]``.

    A release that raises the machine's version or adds `Retired` waits for all backfills. So if one
    backfill directly starts the next through ``then``, that release never takes effect until you cancel
    the backfill. To repeat a backfill, let ``then`` set a timer instead. If a group skips a version, the
    backfills of the skipped version run inside the migration, while commands wait.

    Args:
        over: The name of an attribute that is a `Table` or a `dict`.
        name: The backfill's name in the log. By default it is the method's name. Pass the old name
            when you rename a backfill that may be running.

    Raises:
        ConfigError: The attribute or the method's signature is invalid.
    """
    if type(over) is not str:
        raise ConfigError('a backfill needs the name of an attribute: @backfill(over="NAME")')
    return lambda method: BackfillMethod(method, over, name)
