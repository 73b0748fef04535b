"""Releases of one machine, made by editing its source as a developer would."""

import sys
from itertools import count
from types import ModuleType
from typing import Any

IMPORTS = """
import dataclasses, enum, msgspec, uuid
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from pydantic import BaseModel
from mosaik import Machine, Since, command, query
"""
_numbers = count()


def release(source: str, *edits: tuple[str, str]) -> Any:
    """Return a module with the source, in which each edit has replaced a text."""
    for before, after in edits:
        assert before in source, before
        source = source.replace(before, after)
    module = ModuleType(f"release_{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(IMPORTS + source, vars(module))
    return module
