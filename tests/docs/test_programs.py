"""The programs of the README and the tutorial run as printed."""

import re
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.testing import free_ports
from tests.docs.pages import DOCS, README, files, python_blocks

TUTORIAL = DOCS / "tutorial.md"


def run(program: Path) -> str:
    command = [sys.executable, "-W", "error", str(program)]
    done = subprocess.run(
        command, cwd=program.parent, capture_output=True, text=True, timeout=50, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@contextmanager
def running(program: Path, number: int) -> Generator[subprocess.Popen[str]]:
    with subprocess.Popen(
        [sys.executable, "-W", "error", str(program), str(number)],
        cwd=program.parent,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def next_value(process: subprocess.Popen[str]) -> tuple[int, str]:
    """Return the counter and the node's role after its next successful increment."""
    assert process.stdout is not None
    for line in process.stdout:
        if match := re.fullmatch(r"counter = (\d+) \((leader|follower)\)\n", line):
            return int(match[1]), match[2]
    raise AssertionError("the node exited")


@pytest.fixture
def tutorial(tmp_path: Path) -> Path:
    """A directory with the tutorial's key and programs, on free ports."""
    assert main(["key", "generate", str(tmp_path / "group.key")]) == 0
    for name, text in files(TUTORIAL).items():
        for number, port in enumerate(free_ports(3), 1):
            text = text.replace(f':443{number}"', f':{port}"')
        (tmp_path / name).write_text(text)
    return tmp_path


def test_readme_program_finds_its_value_on_the_second_run(tmp_path: Path) -> None:
    text, _ = python_blocks(README)
    program = tmp_path / "tally.py"
    program.write_text(text)
    assert run(program) == "counted to 1\n"
    assert run(program) == "counted to 2\n"


def test_readme_programs_fit_the_width_of_a_page_on_github() -> None:
    lines = "".join(python_blocks(README)).splitlines()
    assert [line for line in lines if len(line) > 85] == []


@pytest.mark.slow
def test_readme_crash_test_passes(tmp_path: Path) -> None:
    _, text = python_blocks(README)
    (tmp_path / "test_count.py").write_text(text)
    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'runs'}"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=100)


@pytest.mark.slow
def test_tutorial_single_node_prints_what_the_page_shows(tutorial: Path) -> None:
    session = "".join(f"$ python one.py\n{run(tutorial / 'one.py')}" for _ in range(2))
    assert f"```console\n{session}```" in TUTORIAL.read_text()


@pytest.mark.slow
def test_tutorial_group_keeps_counting_after_its_leader_is_killed(tutorial: Path) -> None:
    program = tutorial / "three.py"
    with ExitStack() as stack:
        nodes = {number: stack.enter_context(running(program, number)) for number in (1, 2, 3)}
        states = {number: next_value(node) for number, node in nodes.items()}
        leader = next(number for number, (_, role) in states.items() if role == "leader")
        nodes.pop(leader).kill()
        value = before = max(value for value, _ in states.values())
        while value < before + 4:
            value = max(next_value(node)[0] for node in nodes.values())
        restarted = stack.enter_context(running(program, leader))
        assert next_value(restarted)[0] > value
