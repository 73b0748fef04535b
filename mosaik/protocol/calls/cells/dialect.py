"""`Dialect`: the options that settle what a file does not say about itself."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True)
class Dialect:
    """How a file is written. Each field is the option of ``mosaik execute`` with that name."""

    encoding: str = "utf-8"
    decimal_mark: Literal["point", "comma"] | None = None
    date_order: Literal["dmy", "mdy"] | None = None
    column: tuple[tuple[str, str], ...] = ()
    ignore_column: tuple[str, ...] = ()
    keep_asterisks: bool = False
    raw: bool = False
