"""Change the consensus core in one place at a time, and list the changes that no check notices."""

import argparse
import sys
from pathlib import Path
from typing import Final

from tests.mutation.harmless import recorded_reasons
from tests.mutation.mutations import Mutation, mutations_of, sample
from tests.mutation.runner import run

CORE: Final = Path("mosaik/consensus")
#: The fast tests of the core with all their variants, and some seeds. A test of a planted bug fails
#: if a mutation hides that bug, which says nothing about the mutation.
CHECKS: Final = (
    *("tests/consensus", "tests/mutation/seeds.py"),
    *("-m", "not slow or slow_variants"),
    *("-k", "not planted_bug and not test_mutants.py"),
)


def select(target: str, *, conditions: bool) -> list[Mutation]:
    """Return the mutations of a directory, a file or ``FILE:LINE`` within the core."""
    name, _, line = target.partition(":")
    path = (CORE / name if (CORE / name).exists() else Path(name)).resolve()
    if not (path.exists() and path.is_relative_to(CORE.resolve())):
        sys.exit(f"{name} is not in {CORE}; name a file or directory there, such as raft/lease.py")
    found = [
        mutation
        for file in sorted(CORE.rglob("*.py"))
        if file.resolve().is_relative_to(path)
        for mutation in mutations_of(file, conditions=conditions)
        if not line or line in map(str, mutation.lines)
    ]
    if not found:
        kind = "condition to change" if conditions else "statement to delete"
        sys.exit(f"{target} has no {kind}; name a whole file, or one line as FILE:LINE")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.mutation",
        description=__doc__,
        epilog='With make, the arguments go into ARGS: make mutate ARGS="raft/lease.py --conditions"',
    )
    add = parser.add_argument
    add("targets", nargs="*", help=f"directories, files or FILE:LINE in {CORE}")
    add("--sample", type=int, metavar="N", help="try only a random sample of this size")
    add("--seed", type=int, default=0, help="another seed draws another sample")
    add(
        "--conditions", action="store_true", help="change conditions instead of deleting statements"
    )
    add("--verbose", action="store_true", help="also list the noticed and the harmless changes")
    options = parser.parse_args()
    if not (options.targets or options.sample):
        # `make mutate raft/lease.py` gets here too, and must not start on the whole core.
        sys.exit(
            "Name what to change, as in make mutate ARGS=raft/lease.py. ARGS=. is the whole core."
        )

    mutations = [
        it
        for each in options.targets or ["."]
        for it in select(each, conditions=options.conditions)
    ]
    total = len(mutations)
    if options.sample:
        mutations = sample(mutations, options.sample, options.seed)
    print(f"Trying {len(mutations)} of {total} changes.")
    print("Recording which tests reach each line, which takes about half a minute.", flush=True)
    reasons = recorded_reasons()
    survivors: list[Mutation] = []

    def report(mutation: Mutation, failure: str | None) -> None:
        if failure is None:
            survivors.append(mutation)
        if failure is None and mutation.name not in reasons:
            verdict = "SURVIVED"
        elif failure is not None and mutation.name in reasons:
            verdict = f"listed in harmless.txt, but noticed by {failure}"
        elif options.verbose:
            verdict = f"noticed by {failure}" if failure else f"harmless: {reasons[mutation.name]}"
        else:
            return
        print(f"{mutation.path}:{mutation.node.lineno}: {verdict}\n    {mutation.name}", flush=True)

    run(mutations, CHECKS, report)
    unexplained = sum(it.name not in reasons for it in survivors)
    print(
        f"{len(survivors)} of {len(mutations)} survived, {unexplained} without a recorded reason."
    )
    if unexplained:
        print('"Mutation testing" in design/testing.md says how to settle a survivor.')
    return 1 if unexplained else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted.")
