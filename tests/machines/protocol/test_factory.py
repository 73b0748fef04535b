"""The remedies for a state machine that cannot be created from its name."""

from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.machines.protocol.factory import create_machine


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("absent_shop:Shop", "set PYTHONPATH"),
        ("json.py:Shop", "write it as package.module:name"),
        ("json:Shop", "write it as package.module:name"),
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
