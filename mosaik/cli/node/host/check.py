"""The check that the running groups would accept new code, before a deploy replaces the member's process.

The process that runs the new code and makes this check is called the successor.
"""

from functools import partial

from mosaik._util.loops import run_in_thread
from mosaik.cli.config import load_group
from mosaik.cli.schema import fetch_changes
from mosaik.client.operator import Operator, find_groups
from mosaik.client.settings import read_settings
from mosaik.config import Config
from mosaik.errors import ConfigError, GroupMismatch, MosaikError
from mosaik.primitives.encryption import read_keys
from mosaik.protocol.reports.group import GroupReport
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.schema_change import describe_refusals


async def check_successor(config: Config, *, may_lose_data: bool) -> None:
    """Compare each configured machine with its group, as ``mosaik schema check`` does.

    Args:
        config: The new settings, as a client on this host reads them.
        may_lose_data: Whether a restart may erase a log that is only in memory, as in development.

    Raises:
        GroupMismatch: The group would refuse a change in the machine's schema.
        ConfigError: A group cannot be asked, or the settings lead to another group. Or an encryption
            key cannot be read, or the restart would lose data.
    """
    await run_in_thread(
        partial(read_keys, config.storage.key_files(), config.network.allow_group_access)
    )
    for name in config.group_names:
        own = config.for_group(name)
        group, machine = load_group(own)
        internals_of(machine).require_joinable()
        kind = kind_of(machine)
        try:
            async with Operator(**read_settings(own)) as operator:
                changes = await fetch_changes(operator, kind)
                running = await find_groups(operator, None)
                status = await operator.status()
        except MosaikError as error:
            raise ConfigError(
                f"cannot ask the group {name!r} whether it accepts the new code: {error}. Run "
                "`mosaik reload` again when it answers, or restart `mosaik node` to deploy without the check"
            ) from error
        if refusals := describe_refusals(changes):
            raise GroupMismatch(f"the group {name!r} would refuse the new code: {refusals}")
        if group.group_id not in running:
            raise ConfigError(
                f"the new settings would give the group {name!r} another id, and so no data; restore "
                "those of [consensus] and of the tickets, and use `mosaik reconfigure` for timeouts"
            )
        if _has_only_copy_in_memory(status) and not may_lose_data:
            raise ConfigError(
                f"the data of the group {name!r} is only in this member's memory, so a deploy would "
                "erase it; add a member first, or restart `mosaik node` to begin without the data"
            )


def _has_only_copy_in_memory(status: GroupReport) -> bool:
    return all(each.volatile and each.peer == status.peer for each in status.members)
