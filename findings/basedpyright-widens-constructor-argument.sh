#!/bin/sh
# basedpyright 1.40.2: if a generic class passes `V | None` to its base, a constructor call that is an argument of
# a generic function gets V = int | None instead of int. Annotating `self` with other type variables avoids it.
# Seen: first(Plain(int)) is list[int | None]; first(Annotated(int)) and a call through a variable are list[int].
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q basedpyright==1.40.2
cat > "$work/case.py" <<'PY'
from typing import Generic, TypeVar, assert_type

A = TypeVar("A")
B = TypeVar("B")
V = TypeVar("V")
W = TypeVar("W")


class Base(Generic[A, B]): ...


class Plain(Base[list[V], V | None]):
    def __init__(self, of: type[V]) -> None: ...


class Annotated(Base[list[V], V | None]):
    def __init__(self: "Annotated[W]", of: type[W]) -> None: ...


def first(base: Base[A, B]) -> A:
    raise NotImplementedError


variable = Plain(int)
assert_type(first(variable), list[int])
assert_type(first(Plain(int)), list[int | None])
assert_type(first(Annotated(int)), list[int])
PY
cd "$work"
venv/bin/basedpyright --level error case.py
