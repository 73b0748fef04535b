"""``mosaik state set --where`` and ``state delete --where``: correct all rows that meet some conditions."""

from typing import Any

from mosaik._system.signals import interrupted_at_once
from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import with_operator
from mosaik.cli.correction_steps import BulkCorrection
from mosaik.cli.echo import echo
from mosaik.cli.output import confirm, format_count, print_result, print_warning, progress_bar
from mosaik.cli.rows import change_fields, format_change
from mosaik.client.corrections import RowEdit
from mosaik.client.operator import Operator
from mosaik.protocol.operators.row_messages import Condition


@with_operator
async def correct_where(
    operator: Operator,
    edit: RowEdit,
    where: tuple[Condition, ...],
    reason: str,
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Count the rows, show the first changes, ask, and then make `edit` in each row."""
    bulk = BulkCorrection(operator, edit, where, reason)
    await bulk.count()
    with progress_bar("comparing", bulk.matched, "rows") as advance:
        await bulk.preview(advance)
    has_work = bulk.visited < bulk.matched
    if not as_json or not (yes or dry_run):  # The question needs these lines in any case.
        for line in _describe(bulk, edit.attribute, has_work):
            echo(printable(line), err=as_json)
    if has_work:
        warn_of_dependents(bulk.backfills)
        print_warning("this is not atomic: it works in steps, between which other commands run")
    if has_work and not dry_run:
        if not yes:
            with interrupted_at_once():
                confirm((), "correct")
        try:
            with progress_bar("correcting", bulk.matched - bulk.visited, "rows") as advance:
                await bulk.apply(advance)
        except BaseException:  # Ctrl-C too
            if as_json:
                print_result(_fields(bulk), "", as_json=True)
            doubt = (
                f" The last step may have corrected up to {bulk.in_doubt:,} more."
                if bulk.in_doubt
                else ""
            )
            print_warning(
                f"stopped after {bulk.visited:,} of {format_count(bulk.matched, 'row')}. "
                f"{_summary(bulk, edit)}{doubt} Run the same command again to continue"
            )
            raise
    print_result(_fields(bulk), _summary(bulk, edit), as_json=as_json)


def warn_of_dependents(backfills: list[str]) -> None:
    """Say what does not follow a correction, and which backfills may still visit its rows."""
    print_warning(
        "totals, timers and tasks do not follow by themselves; check what depends on these rows"
    )
    for key in backfills:
        print_warning(f"the backfill {key!r} is unfinished, and may still visit these rows")


def _describe(bulk: BulkCorrection, attribute: str, has_work: bool) -> list[str]:
    count = f"Found {format_count(bulk.matched, 'row')} in {attribute}."
    if not has_work:
        return [count]
    lines = [line for change in bulk.examples for line in format_change(change)]
    events = [f"Events: {', '.join(bulk.events)}"] if bulk.events else []
    return [f"{count} The first changes:", *lines, *events]


def _summary(bulk: BulkCorrection, edit: RowEdit) -> str:
    sentences: list[str] = []
    if bulk.unchanged:
        sentences.append(f"{format_count(bulk.unchanged, 'row')} already had these values.")
    if missed := bulk.visited - bulk.changed - bulk.unchanged:
        sentences.append(f"{format_count(missed, 'row')} no longer matched.")
    done = f"{'Deleted' if edit.delete else 'Changed'} {format_count(bulk.changed, 'row')}"
    outcome = f"{done}, up to index {bulk.index}." if bulk.changed else "Nothing was changed."
    return " ".join([outcome, *sentences])


def _fields(bulk: BulkCorrection) -> dict[str, Any]:
    return {
        "applied": bulk.index is not None,
        "index": bulk.index,
        "matched": bulk.matched,
        "changed": bulk.changed,
        "unchanged": bulk.unchanged,
        "no_longer_matched": bulk.visited - bulk.changed - bulk.unchanged,
        "remaining": bulk.matched - bulk.visited,
        "in_doubt": bulk.in_doubt,
        "examples": [change_fields(each) for each in bulk.examples],
        "events": bulk.events,
        "backfills": bulk.backfills,
    }
