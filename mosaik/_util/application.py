"""What a node and the child processes that run its tasks share about their code: setup and module files."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__) + os.sep

#: What this process has called before it imported the machine. Each child repeats it.
setup_calls: Final[list[Callable[[], None]]] = []
#: The `module_files` that the children have reported. An edit of one is a change of the code.
files_of_children: Final[set[str]] = set()


def module_files() -> Iterator[str]:
    """Return the files of the imported modules, except those of the standard library."""
    for name, module in sys.modules.copy().items():
        with suppress(AttributeError):
            # `getattr` would make a lazy module load itself.
            path = object.__getattribute__(module, "__file__")
            if isinstance(path, str) and not is_standard_module(name, path):
                yield path


def is_standard_module(name: str, path: str) -> bool:
    """Return True if a module is part of the interpreter, which is updated apart from the application."""
    package = name.partition(".")[0]
    is_standard = package in sys.stdlib_module_names or package.startswith("_sysconfigdata")
    return is_standard and path.startswith(_STANDARD_LIBRARY)
