"""What a node and the child processes of its tasks must know of each other's code."""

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
            has_standard_name = name.partition(".")[0] in sys.stdlib_module_names
            if isinstance(path, str) and not (
                has_standard_name and path.startswith(_STANDARD_LIBRARY)
            ):
                yield path
