"""``mosaik storage delete``: delete a store on any backend."""

from collections.abc import Iterator
from pathlib import Path

import click

from mosaik.admin.delete import DeletePlan, delete_store
from mosaik.cli.log.reset import describe_log
from mosaik.cli.options import data_dir_option, encryption_option, json_option, yes_option
from mosaik.cli.output import confirm, print_json, print_lines


@click.command()
@click.argument("url")
@data_dir_option
@yes_option
@encryption_option
@json_option
def delete(url: str, data_dir: Path | None, yes: bool, as_json: bool) -> None:
    """Delete the store at URL, with all its logs.

    The command lists what the store holds, and asks first. It refuses a store that is open. On a database
    server it deletes only this store's rows, and drops no table. Snapshots stay, since a copy of the store
    needs them.
    """

    def ask(plan: DeletePlan) -> None:
        if not yes:
            warning = "Entries that no other store holds will be lost permanently."
            confirm([f"This will delete {plan.url}:", *_contents(plan), warning], "delete")

    plan = delete_store(url, ask, data_dir=data_dir)
    if as_json:
        entries = {log.group: log.entries for log in plan.report.logs}
        print_json({"url": plan.url, "entries": entries, "files": [*map(str, plan.files)]})
    else:
        print_lines([f"{plan.url}: deleted", *(_contents(plan) if yes else ())])


def _contents(plan: DeletePlan) -> Iterator[str]:
    if plan.report.corruption:
        yield f"  logs that cannot be listed: {plan.report.corruption}"
    for log in plan.report.logs:
        yield f"  group {log.group[:10]}: {describe_log(log, with_snapshot=False)}"
    if plan.files:
        yield f"  files: {', '.join(path.name for path in plan.files)}"
    if plan.is_current:
        yield (
            "The node last ran on this store. It will start only on a copy, or as a new replica "
            "after `mosaik log reset --data-dir DIR`."
        )
