"""Long runs, in parts that can be interrupted and taken up again: ``python -m tests.soak PART [FROM]``.

A part does rounds until its goal is reached or 45 minutes have passed. What it has done is kept in
``.soak/``, for the very files of ``mosaik/`` that it uses; when one of them changes, it starts anew. What was
done in another clone does not have to be done again: ``FROM`` is the first round that is left, and the
checksum that each line ends with tells whether it was the same code.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

import grimp
import msgspec

from tests.admin.million import around
from tests.docs.follow import follow
from tests.testing.storage.soak import (
    BACKENDS,
    CORRUPTION_ROUNDS,
    MODEL_ROUNDS,
    POWER_ROUNDS,
    corruption,
    model,
    power,
)

__all__ = ["PARTS", "SoakPart", "main"]

ROOT: Final = Path(__file__).resolve().parent.parent
STATE: Final = ROOT / ".soak"
#: One call never takes longer, in seconds.
LIMIT: Final = 45 * 60


class SoakPart(NamedTuple):
    """One long run.

    Attributes:
        summary: what it does.
        goal: so many rounds.
        round: does the round of a number, which is its seed; answers counts. Raises when it fails.
        uses: the module or package that it runs, with all that this imports.
    """

    summary: str
    goal: int
    round: Callable[[int], Mapping[str, int]]
    uses: str = "mosaik"


class Kept(msgspec.Struct, kw_only=True):
    """What a part has done so far, and on which code: rounds from ``first`` up to ``rounds``.

    Attributes:
        failed: the round that failed. With real processes the same one may pass the next time; it has failed
            all the same, and no other is run on this code.
    """

    code: str = ""
    failed: int | None = None
    first: int = 0
    rounds: int = 0
    counts: dict[str, int] = {}


def _simulate_core(number: int) -> Mapping[str, int]:
    """A hundred seeds of the consensus simulator."""
    seeds = 100
    command = [sys.executable, "-m", "tests.consensus.simulation", "--seeds", str(seeds)]
    subprocess.run([*command, "--start", str(number * seeds)], cwd=ROOT, check=True)
    return {"seeds": seeds}


def _simulate(number: int) -> Mapping[str, int]:
    """A hundred seeds of whole groups, and five that destroy more than a group can stand."""
    seeds, beyond = 100, 5
    command = [sys.executable, "-m", "mosaik", "simulate"]
    run = [*command, "--seed", str(number * seeds), "--seeds", str(seeds)]
    subprocess.run(run, cwd=ROOT, check=True)
    run = [*command, "--quorum-loss", "--seed", str(number * beyond), "--seeds", str(beyond)]
    subprocess.run(run, cwd=ROOT, check=True)
    return {"seeds": seeds, "beyond": beyond}


def _demo(backend: str) -> Callable[[int], Mapping[str, int]]:
    def kill(number: int) -> Mapping[str, int]:
        command = [sys.executable, "-m", "mosaik", "demo", "--json", "--backend", backend]
        place = STATE / f"demo-{backend}-{time.time_ns()}"
        command += ["--seed", str(number), "--kills", "25", "--directory", str(place)]
        done = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
        report = json.loads(done.stdout)
        names = ("acknowledged", "lost", "unknown", "kills")
        return {name: report[name] for name in names}

    return kill


def _kill(backend: str) -> Callable[[int], Mapping[str, int]]:
    def kill(number: int) -> Mapping[str, int]:
        command = [
            sys.executable,
            "-m",
            "tests.processes.support.kills",
            backend,
            "--seed",
            str(number),
        ]
        done = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
        return {name: int(count) for name, count in json.loads(done.stdout).items()}

    return kill


def _million(number: int) -> Mapping[str, int]:
    """A ring of copies."""
    return around(STATE / f"million-{number}")


def _fuzz(number: int) -> Mapping[str, int]:
    """A minute for all decoders; what one round finds useful the next begins with."""
    command = [sys.executable, "-m", "tests.fuzz", "--seconds", "60", "--seed", str(number + 1)]
    subprocess.run([*command, "--corpus", str(STATE / "fuzz")], cwd=ROOT, check=True)
    return {"minutes": 1}


def _howto(_: int) -> Mapping[str, int]:
    """A stranger who has nothing but the page."""
    return follow(STATE / "howto")


def _stalls(number: int) -> Mapping[str, int]:
    """A node starts on a log of ten million entries, on each backend in turn."""
    backends = ("sqlite", "lmdb", "rocksdb")
    length = 10_000_000
    command = [
        sys.executable,
        "-m",
        "tests.processes.support.replay",
        backends[number % len(backends)],
    ]
    subprocess.run([*command, "--length", str(length)], cwd=ROOT, check=True)
    return {"entries": length}


PARTS: Final[Mapping[str, SoakPart]] = {
    "consensus": SoakPart(
        "20,000 seeds of the core's simulator", 200, _simulate_core, "mosaik.consensus"
    ),
    "simulation": SoakPart(
        "20,000 seeds of whole groups with all faults", 200, _simulate, "mosaik.cli.simulate"
    ),
    "sqlite": SoakPart("1,000 leaders killed on SQLite", 40, _demo("sqlite")),
    "lmdb": SoakPart("1,000 leaders killed on LMDB", 40, _demo("lmdb")),
    "rocksdb": SoakPart("1,000 leaders killed on RocksDB", 40, _demo("rocksdb")),
    **{
        f"kills-{name}": SoakPart(
            f"1,000 nodes killed on {name}, nothing lost, each history with an order",
            40,
            _kill(name),
        )
        for name in ("sqlite", "lmdb", "rocksdb", "postgres", "mariadb")
    },
    "fuzz": SoakPart("30 minutes of odd bytes for every decoder", 30, _fuzz),
    "stalls": SoakPart("30 replays of 10,000,000 entries without a stall", 30, _stalls),
    "million": SoakPart(
        "1,000,000 entries on every durable backend, copied in a ring", 1, _million
    ),
    "howto": SoakPart("the how-to for backends, typed into an empty directory", 1, _howto),
    **{
        f"power-{name}": SoakPart(
            f"every disk that a power failure may leave of {POWER_ROUNDS} histories on {name}",
            POWER_ROUNDS,
            power(name),
        )
        for name in BACKENDS
    },
    **{
        f"model-{name}": SoakPart(
            f"2,000 long sequences of batches, openings and kills on {name}, against plain lists",
            MODEL_ROUNDS,
            model(name),
        )
        for name in BACKENDS
    },
    **{
        f"damage-{name}": SoakPart(
            f"every byte of headers, footers and the last batch, and 2,000 others, damaged on {name}",
            CORRUPTION_ROUNDS,
            corruption(name),
        )
        for name in BACKENDS
    },
}


def git(*words: str) -> str:
    """What git answers; nothing where there is none."""
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.strip()


def code(uses: str) -> str:
    """A checksum of a module's or package's files and of all in ``mosaik/`` that they import, near or far."""
    graph = grimp.build_graph("mosaik", cache_dir=None)
    modules = {uses} | graph.find_descendants(uses)
    modules = modules.union(*map(graph.find_upstream_modules, modules))
    digest = sha256()
    for module in sorted(modules):
        path = ROOT.joinpath(*module.split("."))
        source = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
        digest.update(module.encode() + b"\0" + source.read_bytes() + b"\0")
    return digest.hexdigest()[:12]


def soak(name: str, part: SoakPart, first: int | None = None) -> int:
    """Does the rounds of one part that are left, or those from ``first`` on; answers the exit status."""
    STATE.mkdir(exist_ok=True)
    path, now = STATE / f"{name}.json", code(part.uses)
    kept = msgspec.json.decode(path.read_bytes(), type=Kept) if path.exists() else Kept()
    if kept.code != now or not (first is None or kept.first <= first <= kept.rounds):
        kept = Kept(code=now, first=first or 0, rounds=first or 0)
    if kept.failed is not None:
        print(
            f"{name}: round {kept.failed} failed on this very code, {now}; remove {path} to begin anew"
        )
        return 1
    deadline = time.monotonic() + LIMIT
    longest = 0.0
    while kept.rounds < part.goal and time.monotonic() + longest < deadline:
        started = time.monotonic()
        try:
            counts = part.round(kept.rounds)
        except subprocess.CalledProcessError as error:
            print(f"{name}: round {kept.rounds} failed on {now}: {' '.join(map(str, error.cmd))}")
            kept.failed = kept.rounds
            path.write_bytes(msgspec.json.encode(kept))
            return 1
        longest = max(longest, time.monotonic() - started)
        kept.rounds += 1
        kept.counts = dict(Counter(kept.counts) + Counter(counts))
        path.write_bytes(msgspec.json.encode(kept))
        _print(name, part, kept)
    _print(name, part, kept)
    return 0


def _print(name: str, part: SoakPart, kept: Kept) -> None:
    print(
        f"{name}: rounds {kept.first} to {kept.rounds - 1} of {part.goal}, whose seeds come from their "
        f"numbers; {kept.counts}, commit {git('rev-parse', '--short=12', 'HEAD')}, code {kept.code}",
        flush=True,
    )


def main(arguments: list[str]) -> int:
    """Runs the named part: what is left of it, or from a given round on."""
    parser = argparse.ArgumentParser(prog="make soak", description=__doc__)
    parser.add_argument("part", nargs="?", choices=PARTS, metavar="PART")
    parser.add_argument("first", nargs="?", type=int, metavar="FROM")
    given = parser.parse_args(arguments)
    if given.part is None:
        print("make soak PART=... [FROM=round], one of:", file=sys.stderr)
        for name, part in PARTS.items():
            print(f"  {name:<15} {part.summary}", file=sys.stderr)
        return 2
    return soak(given.part, PARTS[given.part], given.first)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
