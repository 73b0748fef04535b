"""The mutations of a source file, and how one is applied to a running process."""

import ast
import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import CodeType, FunctionType

Node = ast.stmt | ast.expr


@dataclass(frozen=True)
class Mutation:
    """A deleted statement, or a condition that is replaced by a constant.

    Attributes:
        path: The source file, relative to the top of the tree.
        node: The statement or condition.
        replacement: The source text that takes its place.
        name: The file, the function and the change. It has no line number, so that it stays
            the same when other code moves.
    """

    path: Path
    node: Node
    replacement: str
    name: str

    @property
    def lines(self) -> range:
        return range(self.node.lineno, (self.node.end_lineno or self.node.lineno) + 1)

    def apply(self, functions: Iterable[FunctionType]) -> None:
        """Give the changed code to the function that has this mutation. No file is changed.

        The function object stays the same, so imported names and tables of handlers see the change.
        """
        filename = str(self.path.resolve())
        tree = ast.parse(self.path.read_text("utf-8"))
        _Replace(self).visit(tree)
        module = compile(ast.fix_missing_locations(tree), filename, "exec", dont_inherit=True)
        codes = {(code.co_qualname, code.co_firstlineno): code for code in _codes(module)}
        targets = [
            (function, codes[key])
            for function in functions
            if (old := function.__code__).co_filename == filename
            and (key := (old.co_qualname, old.co_firstlineno)) in codes
            and "<" not in old.co_qualname  # A nested function is part of the code around it.
        ]
        if not targets:
            raise LookupError(f"the checks have imported no function of {filename}")
        for function, code in targets:
            function.__code__ = code


class _Replace(ast.NodeTransformer):
    def __init__(self, mutation: Mutation) -> None:
        self.mutation = mutation

    def visit(self, node: ast.AST) -> ast.AST:
        old = self.mutation.node
        if type(node) is not type(old) or _span(node) != _span(old):
            return self.generic_visit(node)
        value = self.mutation.replacement == "True"
        return ast.Pass() if isinstance(old, ast.stmt) else ast.Constant(value)


def _span(node: ast.AST) -> list[int]:
    return [getattr(node, it) for it in ("lineno", "col_offset", "end_lineno", "end_col_offset")]


def _codes(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes(constant)


def _functions(body: list[ast.stmt], prefix: str = "") -> Iterator[tuple[str, ast.FunctionDef]]:
    for node in body:
        if isinstance(node, ast.FunctionDef):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from _functions(node.body, f"{prefix}{node.name}.")


def _statements(function: ast.FunctionDef) -> Iterator[tuple[Node, str]]:
    """Yield the simple statements that have an effect or leave a block early.

    Assertions are checks themselves. Without a definition or its final `return`, a function nearly
    always crashes. Those deletions are left out, because they would only flatter the tests.
    """
    names = [it for it in ast.walk(function) if isinstance(it, ast.Name)]
    bindings = Counter(it.id for it in names if isinstance(it.ctx, ast.Store))
    bindings.update(it.arg for it in ast.walk(function) if isinstance(it, ast.arg))

    def defines(target: ast.expr) -> bool:
        if isinstance(target, ast.Tuple):
            return any(map(defines, target.elts))
        if isinstance(target, ast.Name):
            return bindings[target.id] == 1
        return function.name == "__init__"

    def is_deletable(node: ast.stmt) -> bool:
        if isinstance(node, ast.Expr):
            return not isinstance(node.value, ast.Constant)
        if isinstance(node, ast.Return):
            return node is not function.body[-1]
        if isinstance(node, ast.Assign):
            return not defines(node.targets[0])
        if isinstance(node, ast.AnnAssign):
            return node.value is not None and not defines(node.target)
        return isinstance(node, ast.AugAssign | ast.Delete | ast.Raise | ast.Break | ast.Continue)

    for node in ast.walk(function):
        if isinstance(node, ast.stmt) and is_deletable(node):
            yield node, "pass"


def _conditions(function: ast.FunctionDef) -> Iterator[tuple[Node, str]]:
    """Yield each test as always true and always false, and each clause as if it were absent."""
    asserted = {
        part for it in ast.walk(function) if isinstance(it, ast.Assert) for part in ast.walk(it)
    }
    for node in ast.walk(function):
        if node in asserted:
            continue
        if isinstance(node, ast.If | ast.IfExp):
            yield from ((node.test, "True"), (node.test, "False"))
        elif isinstance(node, ast.comprehension):
            yield from ((test, "True") for test in node.ifs)
        elif isinstance(node, ast.BoolOp):
            yield from ((clause, str(isinstance(node.op, ast.And))) for clause in node.values)


def mutations_of(path: Path, *, conditions: bool) -> Iterator[Mutation]:
    """Yield the deletions of a file's statements, or else the changes of its conditions."""
    seen: Counter[str] = Counter()
    for qualname, function in _functions(ast.parse(path.read_text("utf-8")).body):
        found = _conditions(function) if conditions else _statements(function)
        for node, replacement in sorted(found, key=lambda each: _span(each[0])):
            change = ast.unparse(node) + (f" -> {replacement}" if conditions else "")
            name = f"{path.parent.name}/{path.name} {qualname}: {change}"
            seen[name] += 1
            suffix = f" [{seen[name]}]" if seen[name] > 1 else ""
            yield Mutation(path, node, replacement, name + suffix)


def sample(mutations: Iterable[Mutation], size: int, seed: int) -> list[Mutation]:
    """Draw by a hash of the names, so that a seed gives nearly the same sample after an edit."""

    def rank(mutation: Mutation) -> bytes:
        return hashlib.sha256(f"{seed} {mutation.name}".encode()).digest()

    return sorted(mutations, key=rank)[:size]
