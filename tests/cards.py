"""`make cards`: run the conformance kit on every backend and print a Markdown table.

The table includes the example plugin and the database servers. If a server's programs are
installed, a private instance is started, which the kit may kill. Otherwise the server named by
`MOSAIK_TEST_POSTGRES_URL`, `MOSAIK_TEST_MARIADB_URL` or `MOSAIK_TEST_MYSQL_URL` is used.
"""

import argparse
import logging
import os
import platform
import shutil
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from bench.report import DOCS, write
from mosaik import __version__
from mosaik.storage import list_backends, server_url
from mosaik.testing.storage import (
    BackendUnderTest,
    Guarantee,
    GuaranteeVerdict,
    ReportCard,
    RuleOutcome,
    check_backend,
)
from tests.storage.backends import example_plugin
from tests.storage.backends.sql.servers import (
    KINDS,
    Kind,
    NoServer,
    PrivateServer,
    ServerUnderTest,
    start_private_server,
)
from tests.storage.stores import encrypted_stores

__all__ = ["BACKENDS", "SERVERS", "card_of", "main", "table"]

SECTION: Final = "cards"
#: The URL template of each backend that needs no server.
BACKENDS: Final[Mapping[str, str]] = {
    "memory": "memory://",
    "sqlite": "sqlite://{dir}/store.db",
    "lmdb": "lmdb://{dir}/store",
    "rocksdb": "rocksdb://{dir}/store",
    "file": example_plugin.URL,
}
#: The guarantees that can be verified only by tracing system calls.
NEED_TRACING: Final = (Guarantee.POWER_SAFE, Guarantee.SYNC_FAILURE_SAFE)
#: The server kind of each backend that needs one.
SERVERS: Final[Mapping[str, Kind]] = {kind.scheme: kind for kind in KINDS.values()}


def main(arguments: Sequence[str]) -> int:
    """Print the table, and return 1 if any report card does not pass."""
    parser = argparse.ArgumentParser(prog="make cards", description=__doc__)
    parser.add_argument("--backend", nargs="*", help="check only these backends")
    parser.add_argument(
        "--write", action="store_true", help="write the table into the documentation"
    )
    parser.add_argument("--encrypted", action="store_true", help="encrypt every store")
    options = parser.parse_args(arguments)
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # The rules provoke warnings on purpose.
    cards: dict[str, ReportCard | str] = {}
    with example_plugin.installed(), encrypted_stores(options.encrypted):
        for name in options.backend or [*BACKENDS, *SERVERS]:
            sys.stderr.write(f"{name}\n")
            cards[name] = card_of(name)
    today = datetime.now(UTC).date().isoformat()
    system = f"{platform.system()} {platform.release().partition('-')[0]}"
    run = f"Run {today} with mosaik {__version__} on {system}, Python {platform.python_version()}."
    text = f"{run}\n\n{table(cards)}"
    print(text)
    if options.write:
        write(DOCS / "reference" / "storage-backends.md", SECTION, text)
    return 0 if all(isinstance(card, str) or card.passed for card in cards.values()) else 1


def card_of(name: str) -> ReportCard | str:
    """Return the report card of a backend, or the reason why it cannot be checked."""
    problems = {each.scheme: each.problem for each in list_backends()}
    if problem := problems.get(server_url.SERVERS.get(name, name), "not installed"):
        return problem
    if name in BACKENDS:
        waived = () if shutil.which("strace") else NEED_TRACING
        return check_backend(BackendUnderTest(BACKENDS[name]), waive=waived)
    kind = SERVERS[name]
    own: PrivateServer | None = None
    try:
        own = start_private_server(kind)
        url = own.url
    except NoServer as reason:
        url = os.environ.get(kind.variable, "")
        if not url:
            return f"{kind.variable} is not set; {reason}"
    backend = ServerUnderTest(kind, url, own)
    # The server's system calls are not traced, and a shared server cannot be killed.
    waive = set[Guarantee](NEED_TRACING)
    if own is None:
        waive.add(Guarantee.KILL_SAFE)
    try:
        return msgspec.structs.replace(check_backend(backend, waive=waive), url=kind.scheme)
    finally:
        backend.close()


def table(cards: Mapping[str, ReportCard | str]) -> str:
    """Return the cards as a Markdown table, followed by notes on failed and unverified rules."""
    guarantees = list(Guarantee)
    lines = [
        f"| store | {' | '.join(guarantees)} | rules passed |",
        "|---" * (len(guarantees) + 2) + "|",
    ]
    notes: list[str] = []
    for name, card in cards.items():
        if isinstance(card, str):
            lines.append(f"| `{name}` |{' not run |' * len(guarantees)} {card} |")
            continue
        verdicts = " | ".join(_format_verdict(card.verdicts[guarantee]) for guarantee in guarantees)
        count = Counter(result.outcome for result in card.results)
        applicable = len(card.results) - count[RuleOutcome.NOT_APPLICABLE]
        lines.append(
            f"| `{name}`, {card.engine} | {verdicts} | {count[RuleOutcome.PASSED]} of {applicable} |"
        )
        notes += _notes(name, card)
    return "\n".join([*lines, *([""] if notes else []), *notes])


def _format_verdict(verdict: GuaranteeVerdict) -> str:
    return (
        f"**{verdict}**"
        if verdict in {GuaranteeVerdict.FAILED, GuaranteeVerdict.CLAIM_MISSING}
        else verdict.value
    )


def _notes(name: str, card: ReportCard) -> Iterator[str]:
    """Yield one note per reason why claimed rules failed or were not verified, and the refusals to open."""
    by_reason: dict[str, list[str]] = {}
    for result in card.results:
        claimed = result.guarantee is Guarantee.FUNCTIONAL or result.guarantee in card.claims
        problems = {RuleOutcome.NOT_VERIFIED, RuleOutcome.FAILED}
        if result.outcome in problems and claimed:
            detail = result.detail.partition("\n")[0]
            by_reason.setdefault(f"{result.outcome}: {detail}", []).append(result.rule)
        if result.refusals:
            reason = f"refused to open in {result.refusals} of {result.crash_states} crash states"
            by_reason.setdefault(reason, []).append(result.rule)
    for reason, ids in by_reason.items():
        yield f"- `{name}`, {', '.join(ids)}, {reason}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
