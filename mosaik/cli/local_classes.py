"""Lets the command line import an application's classes from the working directory."""

import os
import re
import sys
from collections.abc import Iterable
from typing import Final

#: An argument of the form ``module:Class``.
CLASS_NAME: Final = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_][\w.]*")
_CLASS_URL: Final = re.compile(r"\bpython:.*[?&]class=")


def search_working_directory() -> None:
    """Look for modules in the working directory first, as ``python -m`` does."""
    if (directory := os.getcwd()) not in map(os.path.realpath, sys.path):
        sys.path.insert(0, directory)


def allow_local_stores(texts: Iterable[str]) -> None:
    """Put the working directory on ``sys.path`` if one of these texts is a URL that names a store class.

    Without such a URL, the command must not run code from the directory in which an operator happens to be.
    """
    if any(map(_CLASS_URL.search, texts)):
        search_working_directory()
