"""Finds a plain default that is computed when its module is imported, such as ``= datetime.now()``.

The class holds only the value, which looks like any constant although each process has another. So this reads
the class statement. It cannot see how a variable got its value, nor a class that has no source.
"""

import ast
import builtins
import inspect
import os
import sys
import textwrap
from collections.abc import Iterator
from typing import Any, Final, NewType

from mosaik._util.annotations import annotations_of, imported

#: The functions that declare a field, and take its default as their first argument.
_DECLARING: Final = frozenset(("Field", "PrivateAttr", "attrib", "field"))
_UNRESOLVED: Final = object()


def find_computation(cls: type, name: str) -> str:
    """Return the part of a field's default that calls a function or reads the environment, or ""."""
    owner = next((it for it in cls.__mro__ if name in annotations_of(it)), cls)
    names = vars(builtins) | getattr(sys.modules.get(owner.__module__), "__dict__", {})
    for default in _defaults(owner, name, names):
        for node in _evaluated(default):
            if _may_vary(node, names):
                return ast.unparse(node)
    return ""


def _defaults(cls: type, name: str, names: dict[str, Any]) -> Iterator[ast.expr]:
    """Yield the expression of a field's default, if the source of its class has one."""
    try:
        statement = ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0]
    except OSError, SyntaxError, TypeError:
        return
    for line in statement.body if isinstance(statement, ast.ClassDef) else ():
        if not (isinstance(line, ast.AnnAssign) and ast.unparse(line.target) == name):
            continue
        value = line.value
        if isinstance(value, ast.Call) and _is_declaring(_resolve(value.func, names)):
            yield from value.args[:1]
            yield from (each.value for each in value.keywords if each.arg == "default")
        elif value is not None:
            yield value


def _is_declaring(function: object) -> bool:
    return getattr(function, "__name__", "") in _DECLARING


def _evaluated(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the parts of an expression, but not the body of a lambda, which runs later."""
    if not isinstance(node, ast.Lambda):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _evaluated(child)


def _may_vary(node: ast.AST, names: dict[str, Any]) -> bool:
    """Return True if an expression calls a function or names `os.environ`, and so may differ by process.

    A call of a class, as in ``Decimal("1.5")``, counts as a literal.
    """
    if not isinstance(node, ast.Call):
        return _resolve(node, names) is os.environ
    called = _resolve(node.func, names)
    return called is not _UNRESOLVED and not isinstance(called, type | NewType)


def _resolve(node: ast.AST, names: dict[str, Any]) -> Any:
    """Return what a name such as ``datetime.now`` refers to."""
    if isinstance(node, ast.Attribute):
        return getattr(_resolve(node.value, names), node.attr, _UNRESOLVED)
    return imported(names.get(node.id, _UNRESOLVED)) if isinstance(node, ast.Name) else _UNRESOLVED
