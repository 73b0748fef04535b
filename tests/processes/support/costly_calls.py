"""A machine whose calls are as costly as a caller can make them."""

from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Annotated, Any, Final

from pydantic import BaseModel, Field

from mosaik import Local, Machine, command, query


class Line(BaseModel):
    quantity: int = 1


class Folder(BaseModel):
    children: list["Folder"] = []


class Upload(BaseModel):
    lines: list[Line] = []
    folders: list[Folder] = []
    texts: list[str] = []
    paths: list[PurePosixPath] = []
    tags: set[str] = set()


Address = Annotated[str, Field(pattern=r"\w+@")]


class Shop(Machine, name="shop"):
    writes: int = 0
    stock: dict[int, int] = {0: 0}
    tries: Local[int] = 0

    @command
    def write(self) -> int:
        self.writes += 1
        return self.writes

    @command
    def take(self, upload: Upload, address: Address) -> None:
        pass

    @query
    def inspect(self, upload: Upload, address: Address) -> None:
        pass

    @query
    def endless(self) -> int:
        self.tries += 1  # This keeps the query on the event loop, where its time is limited.
        while True:
            sum(self.stock.values())

    @query
    def lines(self, count: int) -> list[Line]:
        lines: list[Line] = []
        while len(lines) < count:
            quantity = self.stock[0]  # The time limit can only end a loop that reads the state.
            lines += [Line(quantity=quantity) for _ in range(100)]
        return lines[:count]

    @command
    def make_lines(self, count: int) -> list[Line]:
        return self.lines(count)


def _nested(levels: int) -> Folder:
    folder = Folder()
    for _ in range(levels):
        folder = Folder(children=[folder])
    return folder


#: The arguments of `Shop.take` for a size, and the size from which the search for the largest one starts.
SHAPES: Final[dict[str, tuple[Callable[[int], tuple[Any, str]], int]]] = {
    "many small models": (lambda size: (Upload(lines=[Line()] * size), "a@"), 1000),
    "deep nesting": (lambda size: (Upload(folders=[_nested(60)] * size), "a@"), 10),
    "long texts": (lambda size: (Upload(texts=["é" * 8192] * size), "a@"), 10),
    "long paths": (lambda size: (Upload(paths=[PurePosixPath("a/" * 4096)] * size), "a@"), 10),
    "a long text with a pattern": (lambda size: (Upload(), "a" * size + " a@"), 1000),
    "a large set": (lambda size: (Upload(tags={f"{it:06}" for it in range(size)}), "a@"), 1000),
}
