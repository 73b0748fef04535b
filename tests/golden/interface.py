"""Lists the public names with their signatures, the commands with their options, and the settings.

Signatures are read from the source, so that the list is the same on every version of Python.
"""

import ast
import copy
import inspect
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, get_args

import click
import msgspec

from mosaik.cli.app import cli
from mosaik.config import Config
from tests.docs.pages import DOCS

__all__ = ["list_commands", "list_names", "list_settings", "public_names"]


def public_names() -> dict[str, Any]:
    """Return all that `mosaik` exports or the API reference shows, by dotted path."""
    pages = "".join(page.read_text() for page in (DOCS / "reference" / "api").glob("*.md"))
    found: dict[str, Any] = {}
    for path in sorted({"mosaik", *re.findall(r"::: (\S+)", pages)}):
        if inspect.ismodule(value := resolve_name(path)):
            found |= {f"{path}.{name}": getattr(value, name) for name in sorted(value.__all__)}
        else:
            found[path] = value
    return found


def list_names() -> Iterator[str]:
    """Yield every exported name, and then the definition of each class and function among them."""
    public = public_names()
    yield from public
    described: set[int] = set()
    for name, value in public.items():
        if id(value) not in described and (node := _definition_of(value)) is not None:
            described.add(id(value))
            yield from ("", name, *_describe(node))
            for base in getattr(value, "__mro__", ())[1:]:
                is_listed = any(base is each for each in public.values())
                if not is_listed and (inherited := _definition_of(base)):
                    yield from _describe_members(inherited.body)


@cache
def _definitions_in(
    module: str,
) -> dict[str, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef]:
    tree = ast.parse(Path(inspect.getfile(import_module(module))).read_text())
    kinds = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
    return {node.name: node for node in tree.body if isinstance(node, kinds)}


def _definition_of(value: Any) -> ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | None:
    is_definition = inspect.isclass(value) or inspect.isfunction(value)
    if not is_definition or not value.__module__.startswith("mosaik"):
        return None
    return _definitions_in(value.__module__).get(value.__name__)


def _is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def _describe(node: ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
    header = copy.copy(node)
    header.body = [ast.Pass()]
    yield " ".join(ast.unparse(header).splitlines()[:-1]).strip().removesuffix(":")
    if isinstance(node, ast.ClassDef):
        yield from _describe_members(node.body)


def _describe_members(body: list[ast.stmt]) -> Iterator[str]:
    """Yield the fields in their order, which may be that of the arguments, and the rest sorted."""
    fields: list[str] = []
    rest: list[list[str]] = []
    for node in body:
        match node:
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                fields += [ast.unparse(node)] * (not name.startswith("_"))
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef() if _is_public(
                node.name
            ):
                rest.append(list(_describe(node)))
                if node.name == "__init__":
                    rest += [[f"self.{name}"] for name in _attributes_set_in(node)]
            case _:
                pass
    yield from (f"    {line}" for part in (fields, *sorted(rest)) for line in part)


def _attributes_set_in(function: ast.AST) -> set[str]:
    return {
        node.attr
        for node in ast.walk(function)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value) == "self"
        and _is_public(node.attr)
    }


def list_commands(command: click.Command = cli, path: str = "mosaik") -> Iterator[str]:
    """Yield each command of the command line, with its arguments and options."""
    shown = [each for each in command.params if not getattr(each, "hidden", False)]
    arguments = [each.opts[0].upper() for each in shown if isinstance(each, click.Argument)]
    options = [name for each in shown for name in (*each.opts, *each.secondary_opts)]
    yield " ".join([path, *arguments, *sorted(name for name in options if name.startswith("-"))])
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in sorted(command.list_commands(context)):
            child = command.get_command(context, name)
            if child is not None and not child.hidden:
                yield from list_commands(child, f"{path} {name}")


def list_settings(of: Any = Config, path: str = "") -> Iterator[str]:
    """Yield each key of the configuration file."""
    if isinstance(of, type) and issubclass(of, msgspec.Struct):
        for field in msgspec.structs.fields(of):
            key = path + field.encode_name
            yield key
            yield from list_settings(field.type, f"{key}.")
    else:
        for argument in get_args(of):
            yield from list_settings(argument, path)
