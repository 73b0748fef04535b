"""A successor's check that the running groups would accept it."""

from mosaik.cli.config import load_group
from mosaik.cli.schema import fetch_changes
from mosaik.client.operator import Operator, find_groups
from mosaik.client.settings import read_settings
from mosaik.config import Config
from mosaik.errors import ConfigError, GroupMismatch, MosaikError
from mosaik.groups.runtime.machine.kind_choice import kind_of
from mosaik.schema.change import describe_refusals


async def check_successor(config: Config) -> None:
    """Compare each configured machine with its group, as ``mosaik schema check`` does.

    Raises:
        GroupMismatch: A change needs a mark.
        ConfigError: A group cannot be asked, or the settings lead to another group.
    """
    for name in config.group_names:
        own = config.for_group(name)
        group, machine = load_group(own)
        kind = kind_of(machine)
        try:
            async with Operator(**read_settings(own)) as operator:
                changes = await fetch_changes(operator, kind)
                running = await find_groups(operator, None)
        except MosaikError as error:
            raise ConfigError(
                f"cannot ask the group {name!r} whether it accepts the new code: {error}. Send SIGHUP "
                "again when it answers, or restart `mosaik node` to deploy without the check"
            ) from error
        if refusals := describe_refusals(changes):
            raise GroupMismatch(f"the group {name!r} would refuse the new code: {refusals}")
        if group.group_id not in running:
            raise ConfigError(
                f"the new settings would give the group {name!r} another id, and so no data; restore "
                "those of [consensus] and of the tickets, and use `mosaik reconfigure` for timeouts"
            )
