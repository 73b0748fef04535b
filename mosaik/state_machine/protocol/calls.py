"""Base classes that give a command or a query its own result type."""

import reprlib
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Protocol, Self

from mosaik.encoding.masking import declared, masked, masked_text
from mosaik.state_machine.values.shortening import shortened, shortened_arguments


class Returning[C, R](Protocol):
    """For type checkers: a value that is a `C` and also a `Command[R]` or `Query[R]`.

    Python has no intersection types. With this protocol, one signature both checks that a request
    belongs to the machine and infers its result.
    """

    def __types__(self) -> tuple[C, R]: ...


class Command[R]:
    """A command whose result has the type `R`. Type checkers infer `execute`'s result from it.

    `@command` creates such classes. A struct of a plain `StateMachine` may derive from it too.
    """

    __slots__ = ()

    if TYPE_CHECKING:

        def __types__(self) -> tuple[Self, R]: ...


class Query[R]:
    """A query whose result has the type `R`. Type checkers infer `query`'s result from it.

    `@query` creates such classes. A struct of a plain `StateMachine` may derive from it too.
    """

    __slots__ = ()

    if TYPE_CHECKING:

        def __types__(self) -> tuple[Self, R]: ...


def describe_misuse(request: object, expected: type) -> str:
    """Return advice for a caller who passed something other than the ``expected`` `Command` or `Query`.

    The result is empty if ``request`` is of the expected kind.
    """
    if isinstance(request, expected):
        return ""
    if isinstance(request, Command):
        return "it is a command, so pass it to execute()"
    if isinstance(request, Query):
        return "it is a query, so pass it to query()"
    if isinstance(request, type) and issubclass(request, Command | Query):
        return f"call it with its arguments, as in {request.__name__}(...)"
    return "to build one, call a decorated method on the class, not on an instance"


@lru_cache(maxsize=1024)
def name_of(cls: Any) -> str:
    """Return the name that is shown to operators for a class of commands or queries."""
    tag = cls.__struct_config__.tag if hasattr(cls, "__struct_config__") else None
    return tag if isinstance(tag, str) else str(cls.__name__).lstrip("_")


def code_name_of(cls: Any) -> str:
    """Return the name of the method or class behind a call. After a rename, it differs from `name_of`."""
    return str(cls.__qualname__).rpartition(".")[2].lstrip("_")


def preview(value: object) -> str:
    """Return a short ``repr`` of a value with its secrets hidden, even if it is deep, large or cyclic."""
    brief = reprlib.Repr()
    brief.maxstring = brief.maxother = 200
    try:
        return f"{brief.repr(shortened(masked(value, declared()))):.200}"
    except Exception:  # noqa: BLE001 - a copy and an annotation run the application's code
        return f"<{type(value).__name__}>"


def text_of(error: BaseException | None, limit: int = 1000) -> str:
    """Return the ``str`` of an application's exception, with its secrets hidden and cut to ``limit``.

    The text can always be encoded. If the exception's ``__str__`` raises, a placeholder is returned.
    """
    try:
        if error is not None and (arguments := shortened_arguments(error)) is not error.args:
            error = Exception(*arguments)
        text = str(None) if error is None else masked_text(error)
        return text[:limit].encode(errors="replace").decode()
    except Exception:  # noqa: BLE001 - `__str__` is application code
        return "<str() raised an exception>"


def describe_error(error: BaseException) -> str:
    """Return "ClassName: message" for an exception, with the message shortened and its secrets hidden."""
    return f"{type(error).__name__}: {text_of(error)}"
