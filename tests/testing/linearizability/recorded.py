"""Parsers for the recorded histories in the test data of Porcupine, a checker written in Go."""

import os
import re
from pathlib import Path

from mosaik.testing.linearizability import History, Operation
from tests.testing.linearizability.register import ABSENT, Append, CompareExchange, Read, Write

__all__ = ["data", "read_jepsen", "read_kv", "verdicts"]

ROOT = Path(__file__).resolve().parents[3]


def data() -> Path | None:
    """Return the directory with the histories, or None if it is not on this machine."""
    directory = (
        Path(os.environ.get("MOSAIK_SHARED_DATA", ROOT.parent / "shared" / "data")) / "porcupine"
    )
    return directory if directory.is_dir() else None


def verdicts() -> dict[Path, bool]:
    """Return the path of each history, with whether it is linearizable."""
    directory = data()
    if directory is None:
        return {}
    lines = (directory / "jepsen" / "expected.tsv").read_text().splitlines()
    jepsen = {
        directory / "jepsen" / name: verdict == "linearizable"
        for name, verdict in (line.split() for line in lines)
    }
    return jepsen | {path: path.stem.endswith("ok") for path in (directory / "kv").glob("*.txt")}


_EVENT = re.compile(r"(\d+)\s+:(invoke|ok|fail|info)\s+:(read|write|cas)\s+(.*)")


def read_jepsen(path: Path) -> list[Operation]:
    """Parse a Jepsen log of read, write and compare-and-set operations on one register."""
    history, running = History(), dict[str, int]()
    for line in path.read_text().splitlines():
        match = _EVENT.search(line)
        if match is None:
            continue
        process, kind, function, value = match.groups()
        if kind == "invoke":
            running[process] = history.begin(
                "register", _parse_input(function, value), client=process
            )
        elif kind == "ok":
            output = _value(value) if function == "read" else True if function == "cas" else None
            history.end(running.pop(process), output)
        elif kind == "info":
            history.mark_unknown(running.pop(process))
        elif function == "cas":
            # A failed comparison is a result, not an error.
            history.end(running.pop(process), False)
        else:
            history.discard(running.pop(process))
    return history.operations()


def _parse_input(function: str, value: str) -> object:
    if function == "cas":
        expected, new = map(int, value.strip("[]").split())
        return CompareExchange(expected, new)
    return Read() if function == "read" else Write(int(value))


def _value(text: str) -> object:
    return ABSENT if text == "nil" else int(text)


_PAIR = re.compile(
    r":process (\d+), :type :(\w+), :f :(\w+), :key \"(.*?)\", :value (nil|\"(.*)\")"
)


def read_kv(path: Path) -> list[Operation]:
    """Parse a log of get, put and append operations on string values, which start empty."""
    history, running = History(), dict[str, int]()
    for line in path.read_text().splitlines():
        match = _PAIR.search(line)
        assert match is not None, line
        process, kind, function, key, _, value = match.groups()
        if kind == "invoke":
            input_ = {"get": Read(), "put": Write(value), "append": Append(value)}[function]
            running[process] = history.begin(key, input_, client=process)
        else:
            history.end(running.pop(process), value if function == "get" else None)
    return history.operations()
