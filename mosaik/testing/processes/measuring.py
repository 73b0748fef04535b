"""Letting coverage.py measure the nodes of a test that it measures."""

import copy
import os
import sys
from collections.abc import Mapping
from typing import Any, Final

#: With either of these variables, coverage.py measures each new Python process.
_CONFIG: Final = "COVERAGE_PROCESS_CONFIG"
_START: Final = "COVERAGE_PROCESS_START"


def is_measured(environ: Mapping[str, str]) -> bool:
    """Return True if coverage.py measures a process that starts with these variables."""
    return _CONFIG in environ or _START in environ


def with_coverage(environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return a node's variables, with the settings of coverage.py if that is measuring this process.

    Its option ``patch = subprocess`` sets the same variable, but for every child process.
    """
    coverage: Any = sys.modules.get("coverage")
    # An application may have a module of that name. Before 7.13, a child does not heed the variable.
    if is_measured(environ) or getattr(coverage, "version_info", ()) < (7, 13):
        return environ
    if (current := coverage.Coverage.current()) is None:
        return environ
    config = copy.copy(current.config)
    config.parallel = True  # Each node writes a file of its own, and the report combines them.
    # The paths are relative to where the measurement began, and the test may have left that directory.
    root: str = coverage.files.relative_directory()
    config.data_file = os.path.join(root, config.data_file)
    config.source_dirs = [os.path.join(root, each) for each in config.source_dirs]
    sources: list[str] = config.source or []  # Each is a directory, or else the name of a module.
    config.source = [
        path if os.path.isdir(path := os.path.join(root, each)) else each for each in sources
    ]
    return {**environ, _CONFIG: config.serialize()}
