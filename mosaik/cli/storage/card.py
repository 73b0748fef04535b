"""The report card of ``mosaik storage check``, as text."""

import re
import textwrap
from collections import Counter
from collections.abc import Generator
from typing import Final

from mosaik.testing.storage import Guarantee, GuaranteeVerdict, ReportCard, RuleOutcome, RuleResult
from mosaik.testing.storage.report_card import NOT_SELECTED

_WIDTH: Final = 96
#: In the reason for a failure: the syncs that the store omits, and the line at which it has raised an error.
_MISSING: Final = re.compile(r"^Missing: (.+)", re.MULTILINE)
_ORIGIN: Final = re.compile(r" at (\S+\.py:\d+)")


def _diagnosis(card: ReportCard) -> list[str]:
    """Return the lines that name the cause of the most failures, or none if no cause fails several rules.

    The rules of a guarantee that needs no action do not count.
    """
    verdicts = card.verdicts
    failed = [
        each
        for each in card.results
        if each.outcome is RuleOutcome.FAILED
        and verdicts[each.guarantee] is GuaranteeVerdict.FAILED
    ]
    if any(each.rule == "POWER-01" for each in failed):
        # The other rules that fail for this reason describe only its consequences.
        return [
            "Start with POWER-01: write() returns before its data is synced.",
            "A power failure can therefore lose acknowledged commands.",
        ]
    by_cause: dict[str, list[str]] = {}
    for each in failed:
        for cause in _causes(each.detail):
            by_cause.setdefault(cause, []).append(each.rule)
    cause, ids = max(by_cause.items(), key=lambda item: len(item[1]), default=("", list[str]()))
    if len(ids) < 2:
        return []
    return [
        f"Start with {ids[0]}: one cause fails {len(ids)} rules.",
        *_indented(cause),
        *_indented(f"The rules are {', '.join(ids)}."),
    ]


def _causes(detail: str) -> list[str]:
    """Return the causes of a failure, in words that are the same for every rule that they fail."""
    if missing := _MISSING.search(detail):
        return [f"The store omits the {sync}." for sync in dict.fromkeys(missing[1].split(", "))]
    if origin := _ORIGIN.search(detail):
        return [f"The store raises an error or hangs at {origin[1]}."]
    return detail.splitlines()[:1]


def _verdict_line(card: ReportCard, guarantee: Guarantee) -> str:
    results = [each for each in card.results if each.guarantee is guarantee]
    tally = Counter("not run" if each.detail == NOT_SELECTED else each.outcome for each in results)
    kinds = [*RuleOutcome, "not run"]
    summary = ", ".join(f"{tally[kind]} {kind}" for kind in kinds if tally[kind])
    if crash_states := sum(each.crash_states for each in results):
        summary += f"; {crash_states:,} crash states tested"
    verdict: str = card.verdicts[guarantee]
    if refusals := sum(each.refusals for each in results):
        summary += f", refused to open in {refusals:,}"
        if verdict is GuaranteeVerdict.VERIFIED:
            verdict = "with refusals"
    return f"{guarantee:<22}{verdict:<14}{summary}"


def _refusals(card: ReportCard) -> Generator[str]:
    """Yield the lines that tell in how many crash states the store refused to open, with the first error."""
    for each in card.results:
        if each.refusals:
            yield ""
            yield (
                f"refused: {each.rule} · The store refused to open in {each.refusals:,} of "
                f"{each.crash_states:,} crash states. The first:"
            )
            for line in each.first_refusal.splitlines():
                yield from _indented(line)


def _explanations(card: ReportCard) -> Generator[str]:
    """Yield the lines that explain why rules did not pass. Rules with the same reason share one explanation.

    The rules that failed come last.
    """
    order = (RuleOutcome.NOT_APPLICABLE, RuleOutcome.NOT_VERIFIED, RuleOutcome.FAILED)
    by_reason: dict[str, dict[RuleOutcome, list[RuleResult]]] = {}
    for outcome in order:
        for each in card.results:
            if each.outcome is outcome and each.detail != NOT_SELECTED:
                by_reason.setdefault(each.detail, {}).setdefault(outcome, []).append(each)
    for reason, by_outcome in by_reason.items():
        yield ""
        for outcome, results in by_outcome.items():
            if outcome is RuleOutcome.FAILED or len(results) == 1:
                yield from (f"{outcome}: {each.rule} · {each.statement}" for each in results)
            else:
                yield f"{outcome}: {', '.join(each.rule for each in results)}"
        for line in reason.splitlines():
            yield from _indented(line)


def _indented(text: str) -> list[str]:
    lines = textwrap.wrap(text, _WIDTH - 2, break_on_hyphens=False, break_long_words=False)
    return [f"  {line}" for line in lines]


def card_lines(card: ReportCard) -> Generator[str]:
    """Yield the card's lines: the diagnosis, the verdicts, the rules that did not pass, and what to do."""
    yield f"{card.url} · {card.engine}"
    yield ""
    if diagnosis := _diagnosis(card):
        yield from diagnosis
        yield ""
    for guarantee in Guarantee:
        yield _verdict_line(card, guarantee)
    if card.not_run:
        yield ""
        yield f"not run: {len(card.not_run)} of {len(card.results)} rules"
        yield from _indented(", ".join(card.not_run))
    yield from _refusals(card)
    yield from _explanations(card)
    yield ""
    for guarantee, verdict in card.verdicts.items():
        if verdict is GuaranteeVerdict.CLAIM_MISSING:
            yield f"The store passes every {guarantee} rule, so it may declare that capability."
        elif verdict is GuaranteeVerdict.NOT_CLAIMED:
            yield f"{guarantee} is not declared, so its failed rules need no action."
        elif verdict is GuaranteeVerdict.FAILED:
            is_required = guarantee in {Guarantee.FUNCTIONAL, Guarantee.KILL_SAFE}
            otherwise = "use another database" if is_required else "do not declare that capability"
            yield f"{guarantee} has failed. Fix the store or its settings, or {otherwise}."
    if card.failed:
        yield "To repeat one rule, pass its id to --only."
    if not card.not_run:
        for guarantee in card.unverified:
            yield f"{guarantee} could not be verified. To accept that, pass --waive {guarantee}."
    elif not card.failed:
        yield "No declared guarantee has failed so far. Run all rules to verify them."
    if card.passed:
        yield "The kit does not test what a store does on a timer, or after a call has stalled."
        yield "Nor does it test larger sizes than its rules name, such as a log of gigabytes."
        if refusals := sum(each.refusals for each in card.results):
            yield f"The store has passed, but refused to open in {refusals:,} crash states."
            yield "After such a power failure, the member stays down until its store is replaced."
        else:
            yield "The store has passed."
