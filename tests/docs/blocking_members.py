"""A griffe extension that documents the members which `mosaik.blocking` derives from asynchronous ones.

In the source, `get = waits(KV.get)` and `term = Attribute[int]()` are assignments without a signature
or a docstring. The imported classes tell which asynchronous member each one stands for.
"""

import inspect
from copy import copy
from typing import Any, get_args, get_origin

import griffe

from mosaik import blocking
from mosaik.blocking.handle import Attribute


class BlockingMembers(griffe.Extension):
    def on_package(self, *, pkg: griffe.Module, **kwargs: Any) -> None:
        exported = [getattr(blocking, name) for name in blocking.__all__]
        classes = {base for each in exported if inspect.isclass(each) for base in each.__mro__}
        for cls in classes:
            if cls.__module__.startswith("mosaik.blocking"):
                _document(pkg, cls)


def _find(package: griffe.Module, value: Any) -> Any:
    return package.modules_collection[f"{value.__module__}.{value.__qualname__}"]


def _document(package: griffe.Module, cls: type) -> None:
    shown = _find(package, cls)
    for name, value in vars(cls).items():
        if isinstance(value, Attribute):
            member = shown[name]
            member.annotation = member.value.function.slice
            member.value = None
            member.labels = {"property"}
            member.docstring = member.docstring or _describe(_find(package, _wrapped_by(cls)), name)
        elif hasattr(value, "__wrapped__") and value.__module__ != "typing":  # `Protocol` adds one.
            source = _find(package, inspect.unwrap(value))
            if source is not shown[name]:  # not just a decorated method
                shown.set_member(name, _blocking_form(shown[name], source))


def _blocking_form(member: Any, source: Any) -> griffe.Function:
    returns = source.returns
    if (
        member.is_attribute
        and member.value.function.name in {"waits", "_writes"}
        and "async" not in source.labels
    ):
        returns = _awaited(returns)
    parameters = [copy(each) for each in source.parameters]
    for each in parameters:
        each.annotation = _without_links(each.annotation)
    function = griffe.Function(
        member.name,
        lineno=member.lineno,
        endlineno=member.endlineno,
        parameters=griffe.Parameters(*parameters),
        returns=_without_links(returns),
    )
    function.labels = source.labels - {"async"}
    if source.docstring:
        # Its "Returns" section takes the type from the parent.
        function.docstring = griffe.Docstring(
            source.docstring.value, parent=function, parser="google"
        )
    return function


def _without_links(annotation: Any) -> str | None:
    """A link from `Network` or `Lease` would lead to the asynchronous class of that name."""
    return None if annotation is None else str(annotation)


def _awaited(annotation: Any) -> Any:
    """Return the `T` of `Pending[T]`, `Coroutine[Any, Any, T]` and their like."""
    return getattr(annotation.slice, "elements", [annotation.slice])[-1]


def _wrapped_by(handle: Any) -> Any:
    """Return the `A` of a class that derives from `Handle[A]`."""
    argument = get_args(handle.__orig_bases__[0])[0]
    argument = getattr(argument, "__bound__", argument)
    return get_origin(argument) or argument


def _describe(cls: Any, name: str) -> griffe.Docstring | None:
    """Return an attribute's own docstring, or else its entry in that of its class."""
    docstring: griffe.Docstring | None = cls[name].docstring
    if docstring:
        return docstring
    for owner in (cls, *cls.mro()):
        for section in owner.docstring.parse("google") if owner.docstring else ():
            if isinstance(section, griffe.DocstringSectionAttributes):
                for entry in section.value:
                    if entry.name == name:
                        return griffe.Docstring(entry.description)
    return None
