"""Long, resumable test campaigns: `python -m tests.soak PART [FROM]`.

A part runs numbered rounds until it reaches its goal or 45 minutes have passed. Progress is saved
in `.soak/` with a checksum of the `mosaik/` files that the part uses, and restarts if they change.
To continue a campaign from another clone, pass the first remaining round as FROM. The checksum at
the end of each output line shows whether both clones ran the same code.
"""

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
from tests.state_machine.values.generative import check_example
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
#: The time limit of one invocation, in seconds.
LIMIT: Final = 45 * 60
_KILLED_BACKENDS: Final = ("sqlite", "lmdb", "rocksdb", "postgres", "mariadb")
_UPGRADED_BACKENDS: Final = (*_KILLED_BACKENDS, "mysql")


class SoakPart(NamedTuple):
    """One campaign.

    Attributes:
        summary: A description for the list of parts.
        goal: Number of rounds.
        round: Runs one round, seeded by its number, and returns counters. It raises on failure.
        uses: The module or package under test. Its checksum includes everything that it imports.
    """

    summary: str
    goal: int
    round: Callable[[int], Mapping[str, int]]
    uses: str = "mosaik"


class Progress(msgspec.Struct, kw_only=True):
    """The saved progress of a part: the rounds from `first` up to `rounds` passed on `code`.

    Attributes:
        failed: The round that failed. No further round runs on this code, because a round with real
            processes might pass on a retry and hide the failure.
    """

    code: str = ""
    failed: int | None = None
    first: int = 0
    rounds: int = 0
    counts: dict[str, int] = {}


def _simulate_core(number: int) -> Mapping[str, int]:
    """Run 100 seeds of the consensus simulator."""
    seeds = 100
    command = [sys.executable, "-m", "tests.simulation.core", "--seeds", str(seeds)]
    subprocess.run([*command, "--start", str(number * seeds)], cwd=ROOT, check=True)
    return {"seeds": seeds}


def _simulate(number: int) -> Mapping[str, int]:
    """Run 100 seeds of the full simulator, and five with quorum loss."""
    seeds, quorum_loss = 100, 5
    command = [sys.executable, "-m", "tests.simulation"]
    run = [*command, "--seed", str(number * seeds), "--seeds", str(seeds)]
    subprocess.run(run, cwd=ROOT, check=True)
    run = [
        *command,
        "--quorum-loss",
        "--seed",
        str(number * quorum_loss),
        "--seeds",
        str(quorum_loss),
    ]
    subprocess.run(run, cwd=ROOT, check=True)
    return {"seeds": seeds, "quorum_loss": quorum_loss}


def _demo(backend: str) -> Callable[[int], Mapping[str, int]]:
    def kill(number: int) -> Mapping[str, int]:
        command = [sys.executable, "-m", "examples.demo", "--json", "--backend", backend]
        directory = STATE / f"demo-{backend}-{time.time_ns()}"
        command += ["--seed", str(number), "--kills", "25", "--directory", str(directory)]
        done = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
        report = json.loads(done.stdout)
        names = ("acknowledged", "lost", "unknown", "kills")
        return {name: report[name] for name in names}

    return kill


def _counters_of(module: str, *options: str) -> Mapping[str, int]:
    """Run a module that prints its counters as JSON."""
    command = [sys.executable, "-m", module, *options]
    done = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
    return {name: int(count) for name, count in json.loads(done.stdout).items()}


def _kill(
    backend: str, *options: str, encrypted: bool = False
) -> Callable[[int], Mapping[str, int]]:
    def kill(number: int) -> Mapping[str, int]:
        workload = f"kills:snapshots={number % 2},encrypted={encrypted}"
        return _campaign(workload, f"--backend={backend}", *options)(number)

    return kill


def _kill_encrypted(number: int) -> Mapping[str, int]:
    """Kill nodes that encrypt. The rounds cycle through the backends."""
    return _kill(_KILLED_BACKENDS[number % len(_KILLED_BACKENDS)], encrypted=True)(number)


def _upgrade(number: int) -> Mapping[str, int]:
    """Upgrade a group under load. Each backend has two rounds, the second encrypted and backed up."""
    options = [_UPGRADED_BACKENDS[number // 2], *(["--encrypted"] if number % 2 else [])]
    return _counters_of("tests.golden.previous_release.upgrade", *options)


def _turn_over(number: int) -> Mapping[str, int]:
    """Replace the rows of a ledger ten times, and check that memory and disk stay flat."""
    rows = ("memory", "file")[number]
    command = [sys.executable, "-m", "tests.campaigns.workloads.endurance.turnover", "--rows", rows]
    subprocess.run(command, cwd=ROOT, check=True)
    return {"turnovers": 10}


def _campaign(*options: str) -> Callable[[int], Mapping[str, int]]:
    """Return the round of `tests.campaigns` with these arguments."""

    def run(number: int) -> Mapping[str, int]:
        return _counters_of("tests.campaigns", *options, "--seed", str(number))

    return run


def _mdns(_: int) -> Mapping[str, int]:
    """Start three nodes without addresses in network namespaces, ten times."""
    command = [sys.executable, "-m", "tests.discovery.mdns_starts", "10"]
    subprocess.run(command, cwd=ROOT, check=True)
    return {"starts": 10}


def _million(number: int) -> Mapping[str, int]:
    """Copy a log of a million entries through every backend and back."""
    return around(STATE / f"million-{number}")


def _fuzz(number: int) -> Mapping[str, int]:
    """Fuzz all decoders for a minute. Each round continues with the corpus of the previous one."""
    command = [sys.executable, "-m", "tests.fuzz", "--seconds", "60", "--seed", str(number + 1)]
    subprocess.run([*command, "--corpus", str(STATE / "fuzz")], cwd=ROOT, check=True)
    return {"minutes": 1}


def _state(number: int) -> Mapping[str, int]:
    """Run 1,000 examples of the generative test of declared state."""
    return sum(map(check_example, range(1000 * number, 1000 * (number + 1))), Counter[str]())


def _howto(_: int) -> Mapping[str, int]:
    """Follow the backend how-to in an empty directory, as a new user would."""
    return follow(STATE / "howto")


PARTS: Final[Mapping[str, SoakPart]] = {
    "consensus": SoakPart(
        "20,000 seeds of the consensus simulator", 200, _simulate_core, "mosaik.consensus"
    ),
    "simulation": SoakPart("20,000 seeds of the full simulator", 200, _simulate, "mosaik.network"),
    "sqlite": SoakPart("1,000 leaders killed on SQLite", 40, _demo("sqlite")),
    "lmdb": SoakPart("1,000 leaders killed on LMDB", 40, _demo("lmdb")),
    "rocksdb": SoakPart("1,000 leaders killed on RocksDB", 40, _demo("rocksdb")),
    **{
        f"kills-{name}": SoakPart(
            f"1,000 nodes killed on {name}, checking for lost writes and linearizability",
            40,
            _kill(name),
        )
        for name in _KILLED_BACKENDS
    },
    "kills-mysql": SoakPart(
        "1,000 nodes killed on mysql, and its server 200 times", 40, _kill("mysql", "--kill-server")
    ),
    "kills-encrypted": SoakPart("250 nodes killed, with encryption at rest", 10, _kill_encrypted),
    **{
        f"clients-{check}": SoakPart(summary, 6, _campaign(f"clients-{check}", "--faults=50"))
        for check, summary in (
            ("counter", "300 leaders killed while clients increment a counter"),
            ("history", "300 leaders paused, cut off or killed, checking clients' linearizability"),
            ("fencing", "300 faults of lock holders, leaders and clocks, checking exclusion"),
        )
    },
    "clients-watchers": SoakPart(
        "25 kills, checking that no watcher misses or repeats an event",
        1,
        _campaign("clients-watchers", "--faults=25"),
    ),
    "endurance": SoakPart(
        "an hour of every feature under faults, with flat usage",
        1,
        _campaign("endurance", "--minutes=60"),
    ),
    "turnover": SoakPart("ten turnovers of a ledger, in memory and in a file", 2, _turn_over),
    "upgrade": SoakPart(
        "a rolling upgrade on each backend, with a rollback halfway",
        2 * len(_UPGRADED_BACKENDS),
        _upgrade,
    ),
    **{
        f"restarts-{join}": SoakPart(
            f"12 restarts in turn with default settings, {summary}",
            1,
            _campaign(f"restarts:join={join}"),
        )
        for join, summary in (
            ("minimal", "without a state machine"),
            ("machine", "with a user's state machine in memory"),
            ("storage", "with a user's store"),
        )
    },
    "leases": SoakPart(
        "25 faults of members that read under leases", 1, _campaign("leases", "--faults=25")
    ),
    "witnesses": SoakPart(
        "25 faults of hosts whose workers read", 1, _campaign("witnesses", "--faults=25")
    ),
    "mixed-code": SoakPart(
        "ten minutes of faults while each member runs other code",
        1,
        _campaign("mixed-code", "--minutes=10"),
    ),
    "tasks": SoakPart(
        "ten minutes of faults while tasks call a server", 1, _campaign("tasks", "--minutes=10")
    ),
    "backups": SoakPart(
        "20 leaders killed and other faults while they ship to S3, with 20 restores",
        1,
        _campaign("backups"),
    ),
    "keys": SoakPart("a million idempotency keys through faults", 1, _campaign("keys")),
    "together": SoakPart(
        "ten minutes of the six parts above, corrections, floods and long queries, together",
        1,
        _campaign("all", "--minutes=10"),
    ),
    "state": SoakPart(
        "20,000 random machines, restored and snapshotted",
        20,
        _state,
        "mosaik.machines.machine",
    ),
    "mdns": SoakPart("50 simultaneous starts of three nodes that have no addresses", 5, _mdns),
    "fuzz": SoakPart("30 minutes of fuzzing all decoders", 30, _fuzz),
    "million": SoakPart("1,000,000 entries copied through every durable backend", 1, _million),
    "howto": SoakPart("the backend how-to, followed in an empty directory", 1, _howto),
    **{
        f"power-{name}": SoakPart(
            f"every crash state of {POWER_ROUNDS} write sequences after a power failure on {name}",
            POWER_ROUNDS,
            power(name),
        )
        for name in BACKENDS
    },
    **{
        f"model-{name}": SoakPart(
            f"2,000 sequences of writes, reopens and kills on {name}, compared with a model",
            MODEL_ROUNDS,
            model(name),
        )
        for name in BACKENDS
    },
    **{
        f"corruption-{name}": SoakPart(
            "corruption of every byte of headers, footers and the last batch, and 2,000 "
            f"more, on {name}",
            CORRUPTION_ROUNDS,
            corruption(name),
        )
        for name in BACKENDS
    },
}


def git(*words: str) -> str:
    """Run git and return its output, which is empty on failure."""
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.strip()


def code(uses: str) -> str:
    """Return a checksum of a module or package and everything in `mosaik/` that it imports transitively."""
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
    """Run the remaining rounds of a part, or those from `first` on. Return the exit status."""
    STATE.mkdir(exist_ok=True)
    path, checksum = STATE / f"{name}.json", code(part.uses)
    progress = (
        msgspec.json.decode(path.read_bytes(), type=Progress) if path.exists() else Progress()
    )
    if progress.code != checksum or not (
        first is None or progress.first <= first <= progress.rounds
    ):
        progress = Progress(code=checksum, first=first or 0, rounds=first or 0)
    if progress.failed is not None:
        print(
            f"{name}: round {progress.failed} already failed on code {checksum}; remove {path} to start over"
        )
        return 1
    deadline = time.monotonic() + LIMIT
    longest = 0.0
    while progress.rounds < part.goal and time.monotonic() + longest < deadline:
        started = time.monotonic()
        try:
            counts = part.round(progress.rounds)
        except subprocess.CalledProcessError as error:
            print(
                f"{name}: round {progress.rounds} failed on {checksum}: {' '.join(map(str, error.cmd))}"
            )
            progress.failed = progress.rounds
            path.write_bytes(msgspec.json.encode(progress))
            return 1
        longest = max(longest, time.monotonic() - started)
        progress.rounds += 1
        progress.counts = dict(Counter(progress.counts) + Counter(counts))
        path.write_bytes(msgspec.json.encode(progress))
        _print(name, part, progress)
    _print(name, part, progress)
    return 0


def _print(name: str, part: SoakPart, progress: Progress) -> None:
    print(
        f"{name}: rounds {progress.first} to {progress.rounds - 1} of {part.goal}, seeded by "
        f"round number; {progress.counts}, commit {git('rev-parse', '--short=12', 'HEAD')}, "
        f"code {progress.code}",
        flush=True,
    )


def main(arguments: list[str]) -> int:
    """Run the part that the arguments name, or list all parts."""
    parser = argparse.ArgumentParser(prog="make soak", description=__doc__)
    parser.add_argument("part", nargs="?", choices=PARTS, metavar="PART")
    parser.add_argument("first", nargs="?", type=int, metavar="FROM")
    options = parser.parse_args(arguments)
    if options.part is None:
        print("make soak PART=... [FROM=round], one of:", file=sys.stderr)
        for name, part in PARTS.items():
            print(f"  {name:<15} {part.summary}", file=sys.stderr)
        return 2
    return soak(options.part, PARTS[options.part], options.first)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
