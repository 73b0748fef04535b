"""The remedies for a state machine that cannot be created from its name."""

import sys
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.factory import create_machine


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("absent_shop:Shop", "set PYTHONPATH"),
        ("json.py:Shop", "write it as package.module:name"),
        ("textwrap:Shop", "write it as package.module:name"),
        ("lacks_a_package:Shop", "correct that import"),
        ("lacks_a_name:Shop", "correct that import"),
    ],
)
def test_error_blames_the_path_the_name_or_an_import(
    name: str, remedy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "lacks_a_package.py").write_text("import absent_library")
    (tmp_path / "lacks_a_name.py").write_text("from json import absent")
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    with pytest.raises(ConfigError, match=remedy):
        create_machine(name)


@pytest.mark.parametrize(
    ("source", "end"),
    [
        ("\nnote = Strr", "NameError: name 'Strr' is not defined (faulty.py, line 2)"),
        ("def Shop(:", "SyntaxError: invalid syntax (faulty.py, line 1)"),
        ("def Shop():\n    return {}['url']", "KeyError: 'url' (faulty.py, line 2)"),
        ("import json\njson.lods", "has no attribute 'lods' (faulty.py, line 2)"),
        (
            "from mosaik import Machine\nclass Shop(Machine, name='shop'):\n    count: int",
            "if it belongs to this process (faulty.py, line 2)",
        ),
    ],
)
def test_error_in_the_application_names_its_line_and_does_not_blame_the_name(
    source: str, end: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "faulty.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    with pytest.raises(ConfigError) as raised:
        create_machine("faulty:Shop")
    sys.modules.pop("faulty", None)
    assert str(raised.value).endswith(end)
