"""Fuzz some or all targets, or replay one input."""

import argparse
import sys
from pathlib import Path

from tests.fuzz.campaign import TARGETS, check_input, fuzz

__all__ = ["main"]


def main() -> int:
    """Run the command line. Return 1 if a target failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="default: all targets")
    parser.add_argument("--seconds", type=float, default=30, help="total CPU time for all targets")
    parser.add_argument("--seed", type=int, default=1, help="random seed for the mutations")
    parser.add_argument(
        "--corpus", type=Path, help="directory that keeps inputs which reach new code"
    )
    parser.add_argument("--input", metavar="HEX", help="run only this input")
    options = parser.parse_args()
    names = options.targets or list(TARGETS)
    if unknown := [name for name in names if name not in TARGETS]:
        parser.error(f"unknown target {unknown[0]!r}; choose from: {', '.join(TARGETS)}")
    if options.input is not None:
        for name in names:
            check_input(TARGETS[name], bytes.fromhex(options.input))
        return 0
    share = options.seconds / len(names)
    passed = [fuzz(name, share, options.seed, options.corpus) for name in names]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
