"""`ImportGuard`, which keeps a task's child process from importing other code than its node runs.

It wraps the loaders' own methods. A finder would miss the modules of the finders before it, and a file that
is replaced between the search and the read. Modules that a program generates are no part of any release:
they have no known digest, and do not lie where an import of their name would look.
"""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import ExtensionFileLoader, ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final, NoReturn

from mosaik._util.application import is_standard_module, module_files
from mosaik._util.code_files import Release, digest_of, stamp_of


class ImportGuard:
    """Keeps a task's child process from running code that differs from the node's code, its ``release``.

    It calls ``refuse`` with the path of such a file before any of the file runs.
    """

    def __init__(self, release: Release, refuse: Callable[[str], NoReturn]) -> None:
        self._release: Final = release
        self._refuse: Final = refuse

    def install(self) -> None:
        """Check the modules that are imported already, and from now on each import."""
        get_code, create_module = SourceFileLoader.get_code, ExtensionFileLoader.create_module

        def get_checked_code(loader: SourceFileLoader, name: str) -> CodeType | None:
            path = os.fspath(loader.path)
            if not self._is_covered(name, path):
                return get_code(loader, name)
            if self._is_untouched(path):
                # If the source itself is at fault, compiling it below raises the error again.
                with suppress(Exception):
                    code = get_code(loader, name)
                    if self._is_untouched(path):
                        return code
            # The cached bytecode may be that of another release with the same size and time.
            return loader.source_to_code(self.read(path), path)

        def create_checked_module(loader: ExtensionFileLoader, spec: ModuleSpec) -> ModuleType:
            if self._is_covered(spec.name, loader.path):
                self._require(loader.path)
            return create_module(loader, spec)

        loaders: tuple[Any, Any] = SourceFileLoader, ExtensionFileLoader
        loaders[0].get_code = get_checked_code
        loaders[1].create_module = create_checked_module
        sys.meta_path.append(self)
        for path in module_files():
            self._require(path)

    def read(self, path: str) -> bytes:
        """Return a source file's bytes, after checking that the file is the version that the node runs."""
        try:
            source = Path(path).read_bytes()
        except OSError:
            self._require(path)
            raise
        if (known := self._release.files.get(path)) is None:
            self._require(path)
        elif known[1] != digest_of(source):
            self._refuse(path)
        return source

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> None:
        """Refuse the import of a module whose file the node's code has, but that was since removed from disk.

        Python calls this last, when no other finder has found the module.
        """
        stem = os.sep + name.replace(".", os.sep)
        endings = f"{stem}.py", f"{stem}{os.sep}__init__.py"
        for path in self._release.files:
            if path.endswith(endings) and not os.path.exists(path):
                self._require(path)

    def _require(self, path: str) -> None:
        if not self._release.has(path):
            self._refuse(path)

    def _is_covered(self, name: str, path: str) -> bool:
        if is_standard_module(name, path):
            return False
        stem = name.replace(".", os.sep)
        return path in self._release.files or any(
            path.startswith((f"{root}{stem}.", f"{root}{stem}{os.sep}"))
            for root in self._release.baseline.roots
        )

    def _is_untouched(self, path: str) -> bool:
        if (known := self._release.files.get(path)) is None:
            return self._release.has(path)
        return known[0] == stamp_of(path) and not self._release.baseline.is_older_than(path)
