"""Remove the input values that Pydantic quotes in its validation errors, because they may be secrets.

Pydantic quotes the raw input, which it has not yet wrapped in a class such as `SecretStr`.
"""

from collections.abc import Iterator
from typing import Any


def _quotes_input(error: BaseException) -> bool:
    return type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors")


def masked_text(error: BaseException) -> str:
    """Return the text of an error.

    For a failed validation, the text names the fields, but not their values.
    """
    if not _quotes_input(error):
        return str(error)
    failed: Any = error
    return "; ".join(": ".join([*map(str, each["loc"]), each["msg"]]) for each in failed.errors())


def failed_fields(error: BaseException) -> list[str]:
    """Return the outermost field or key of each failure in a Pydantic validation error."""
    failed: Any = error
    failures: list[Any] = failed.errors() if _quotes_input(error) else []
    return [str(name) for each in failures for name in each["loc"][:1]]


def masked_error(error: BaseException | None) -> BaseException | None:
    """Return a version of an error that is safe to log.

    That is the error itself, unless a Pydantic validation error is in its chain of causes. The result is then
    a copy of the whole chain, in which each error has its `masked_text`.
    """
    if error is None or not any(map(_quotes_input, _chain(error))):
        return error
    return _copy(error, {})


def _links(error: Any) -> list[BaseException]:
    members = error.exceptions if issubclass(error.__class__, BaseExceptionGroup) else ()
    return [each for each in (error.__cause__, error.__context__, *members) if each is not None]


def _chain(error: BaseException) -> Iterator[BaseException]:
    waiting, seen = [error], set[int]()
    while waiting:
        if id(each := waiting.pop()) not in seen:
            seen.add(id(each))
            yield each
            waiting += _links(each)


def _copy(error: Any, copies: dict[int, Exception]) -> Exception:
    if id(error) in copies:
        return copies[id(error)]
    cls = error.__class__
    names = {"__module__": cls.__module__}
    copied: Exception
    if issubclass(cls, BaseExceptionGroup):
        copied = ExceptionGroup(error.message, [_copy(it, copies) for it in error.exceptions])
    else:
        copied = type(cls.__name__, (Exception,), names)(masked_text(error))
    copies[id(error)] = copied.with_traceback(error.__traceback__)
    if error.__cause__ is not None:
        copied.__cause__ = _copy(error.__cause__, copies)
    elif error.__context__ is not None and not error.__suppress_context__:
        copied.__context__ = _copy(error.__context__, copies)
    return copied
