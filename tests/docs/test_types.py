"""The programs of the guide to `StateMachine` pass the type checkers with the settings that users have."""

import ast
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import DOCS, ROOT, python_blocks

#: A machine may also define what the guide sets as attributes in this way.
WITH_PROPERTIES = """
class WithProperties(StateMachine[int, None, str]):
    @property
    def command_type(self) -> Any:
        return int

    @property
    def query_type(self) -> None:
        return None

    @property
    def result_type(self) -> type[str]:
        return str

    @property
    def version(self) -> int:
        return super().version
"""


def as_module(blocks: list[str]) -> str:
    """Join blocks of code, and move each statement that awaits into a function of its own."""
    parts: list[str] = []
    for statement in ast.parse("\n".join(blocks)).body:
        awaits = any(isinstance(it, ast.Await | ast.AsyncWith) for it in ast.walk(statement))
        if awaits and not isinstance(statement, ast.AsyncFunctionDef | ast.ClassDef):
            function = ast.parse(f"async def step_{len(parts)}() -> None: ...").body[0]
            assert isinstance(function, ast.AsyncFunctionDef)
            function.body = [statement]
            statement = function
        parts.append(ast.unparse(statement))
    return "\n".join(parts)


@pytest.mark.slow
@pytest.mark.parametrize("checker", ["mypy", "basedpyright"])
def test_state_machine_guide_passes_type_checker(checker: str, tmp_path: Path) -> None:
    pytest.importorskip(checker)
    blocks = python_blocks(DOCS / "how-to" / "implement-state-machine.md")
    program = tmp_path / "guide.py"
    program.write_text(as_module([*blocks, WITH_PROPERTIES]))
    # With the project's strict settings, mypy finds the library in the cache of `make check`.
    command = [sys.executable, "-m", checker, str(program)]
    if checker == "basedpyright":  # "standard" is the default mode of pyright.
        settings = {"typeCheckingMode": "standard", "extraPaths": [str(ROOT)]}
        (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
        command += ["--project", str(tmp_path), "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
