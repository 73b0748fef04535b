"""`CodeFiles` compares the imported modules with their files."""

import os
import py_compile
import sys
import time
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

from mosaik._util.code_files import CodeFiles
from tests.platforms import needs_posix


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "late.py").write_text("a = 1")
    time.sleep(0.05)  # The clocks of files are coarse.
    return tmp_path / "late.py"


def test_late_import_is_changed_only_while_its_content_differs(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = CodeFiles()
    files.scan()
    monkeypatch.setitem(sys.modules, "late", SimpleNamespace(__file__=str(file)))
    assert str(file) not in files.scan()
    file.write_text("a = 2")
    assert str(file) in files.scan()
    file.unlink()
    assert str(file) in files.scan()
    file.write_text("a = 1")
    assert str(file) not in files.scan()


@pytest.mark.slow
def test_edit_between_an_import_and_the_next_scan_counts_as_a_change(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = CodeFiles()
    monkeypatch.setitem(sys.modules, "late", SimpleNamespace(__file__=str(file)))
    time.sleep(0.05)
    file.write_text("a = 2")
    assert str(file) in files.scan()


@pytest.mark.slow
@needs_posix("a ctime that tells of a change")
def test_edit_that_keeps_size_and_time_is_not_hidden_by_cached_bytecode(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = CodeFiles()
    os.utime(file, (1, 1))
    py_compile.compile(str(file))
    monkeypatch.setitem(sys.modules, "late", SimpleNamespace(__file__=str(file)))
    files.scan()
    time.sleep(0.05)
    file.write_text("a = 2")
    os.utime(file, (1, 1))
    files.scan()
    module = ModuleType("late")
    SourceFileLoader("late", str(file)).exec_module(module)
    assert module.a == 2


@pytest.mark.slow
def test_file_that_nothing_has_imported_joins_the_release_once_it_is_accepted(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(__file__=str(file.parent / "shop.py")))
    files = CodeFiles.around("shop")
    assert files.release().has(str(file))
    file.write_text("a = 22")
    time.sleep(0.05)
    assert str(file) not in files.scan()
    assert not files.release().has(str(file))
    files.accept()
    assert files.release().has(str(file))
