"""Handles *unprotected* groups, which have a key that is not secret and require no ticket either.

Such a group has a key from `GroupKey.from_validator`, which others may be able to compute, but no ticket
validator. mosaik 0.14 ran such groups. Adding a validator would change their id, so a replica that already
has a durable log keeps running, and reports the problem ``key_without_validator``. No new log is created for
such a group.

The manifest in the data directory tells whether there is a log, so that a refusal leaves the store unopened.
Only a node that has a durable store but no data directory must look into the store.
"""

from typing import Final

from mosaik._util.logging import get_logger
from mosaik.replica.identity.config import GroupConfig
from mosaik.replica.identity.key import require_validator
from mosaik.replica.log.storage_choice import StorageChoice
from mosaik.replica.node import HostNode
from mosaik.storage import Store
from mosaik.storage.data_dir.unrestored import known_groups

_logger = get_logger("mosaik.groups")

MESSAGE: Final = (
    "This group has a key from GroupKey.from_validator and requires no ticket, so anyone who can "
    "compute that key can read and change its data."
)
REMEDY: Final = (
    "Stop every member. On each, run `mosaik log rebind URL --data-dir DIR --group {group} "
    "--require-ticket MODULE:FUNCTION`, where the function returns the validator. Then start the "
    "members with that validator and a ticket each."
)


def _refuse(config: GroupConfig) -> None:
    name = config.key.name
    for key in config.keys.accepted:
        require_validator(
            key,
            config.auth,
            f"the collection {name!r}" if name else "the group",
            "Pass the validator to require_ticket() of a group or as tickets=[validator] of a "
            "collection, or set [group] issuer_keys. That changes the group id, so stop every member "
            "first, and keep durable data with `mosaik log rebind --require-ticket`. If this node had a "
            "log of the group, check that its data directory is mounted",
        )


def refuse_unless_recorded(config: GroupConfig, node: HostNode, storage: StorageChoice) -> None:
    """Raise `ConfigError` for an unprotected group, unless this node may have a durable log of it."""
    if not config.is_unprotected:
        return
    if node.data_dir is None:
        has_log = node.durable and not storage.ends_with_group
    else:
        has_log = config.group_id in known_groups(node.data_dir)
    if not has_log:
        _refuse(config)


def require_existing_log(config: GroupConfig, store: Store) -> None:
    """Raise `ConfigError` unless the store already has this unprotected group's log. If it has, warn."""
    if not store.shared.has_log(config.group_id):
        _refuse(config)
    _logger.warning("%s: %s %s", config, MESSAGE, REMEDY.format(group=config.group_id.short))
