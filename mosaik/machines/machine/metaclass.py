"""The metaclass of `Machine`, which refuses to store mutable values or state on the class."""

from abc import ABCMeta
from inspect import getattr_static, isroutine
from typing import TYPE_CHECKING, Any, Final, Protocol

from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.immutable import require_immutable_member
from mosaik.machines.machine.declarations.local import watch_local
from mosaik.machines.machine.declarations.running import is_running
from mosaik.machines.machine.declarations.state import RUNNER, StateDescriptor

#: How the names begin that Python and `Machine` itself keep in a class or an instance.
_INTERNAL: Final = ("__", "_abc_", "_Machine__", RUNNER)

if TYPE_CHECKING:
    _Base = ABCMeta
else:
    _Base = type(Protocol)  # It extends `ABCMeta`, and lets a machine derive from a protocol.


class MachineMeta(_Base):
    """Checks assignments to the class of a machine, as `Machine.__setattr__` does for an instance."""

    if not TYPE_CHECKING:  # With `__setattr__`, type checkers would accept any assignment.

        def __setattr__(cls, name: str, value: Any) -> None:
            if _is_setting(cls, name):
                _require_changeable(cls, name)
                if not replaces_method(cls, name, value):
                    require_immutable_member(f"{cls.__name__}.{name}", value)
            super().__setattr__(name, value)
            if _is_local(cls, name):
                watch_local(cls, name)

        def __delattr__(cls, name: str) -> None:
            if _is_setting(cls, name):
                _require_changeable(cls, name)
            super().__delattr__(name)
            if _is_local(cls, name):
                watch_local(cls, name)


def is_internal(name: str) -> bool:
    """Return True if an attribute's name belongs to Python or mosaik, and not to the application."""
    return name.startswith(_INTERNAL)


def replaces_method(cls: type, name: str, value: object) -> bool:
    """Return True if assigning `value` to `name` replaces a method of `cls`, as a test's mock does."""
    # On the class, a command or query reads as the struct of its calls.
    return callable(value) and isroutine(getattr_static(cls, name, None))


def _is_setting(cls: Any, name: str) -> bool:  # pyright: ignore[reportUnusedFunction]  # see above
    # The class has no definition while its class statement runs.
    definition = cls.__dict__.get("_Machine__definition")
    return definition is not None and not is_internal(name) and name not in definition.local


def _is_local(cls: Any, name: str) -> bool:  # pyright: ignore[reportUnusedFunction]  # see above
    definition = cls.__dict__.get("_Machine__definition")
    return definition is not None and name in definition.local


def _require_changeable(cls: type, name: str) -> None:  # pyright: ignore[reportUnusedFunction]  # see above
    where = f"{cls.__name__}.{name}"
    if isinstance(getattr_static(cls, name, None), StateDescriptor):
        raise ConfigError(
            f"{where} is state, so it cannot be assigned on the class. In a command, assign "
            f"self.{name}. For another default, derive a class"
        )
    if is_running():
        raise ConfigError(
            f"a command or query assigned {where} on the class, which is not replicated. Declare "
            f"it as `{name}: TYPE = DEFAULT`, and assign self.{name}. If it belongs to this "
            f"process, mark it as `{name}: ClassVar[Local[TYPE]]`"
        )
