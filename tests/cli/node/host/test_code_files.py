"""`CodeFiles` compares the imported modules with their files."""

import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from mosaik.cli.node.host.code_files import CodeFiles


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


def test_edit_between_an_import_and_the_next_scan_counts_as_a_change(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = CodeFiles()
    monkeypatch.setitem(sys.modules, "late", SimpleNamespace(__file__=str(file)))
    time.sleep(0.05)
    file.write_text("a = 2")
    assert str(file) in files.scan()
