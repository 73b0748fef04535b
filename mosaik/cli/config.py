"""Loads a node's configuration, and the group key and state machine that it names.

The offline tools need only the configuration, so groups and machines are imported on demand.
"""

import os
from collections.abc import Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mosaik._system.fs import is_file
from mosaik.cli.local_classes import allow_local_stores, search_working_directory
from mosaik.config import DEFAULT_FILE, DEFAULT_STORE, PATH_VARIABLE, Config, read_config
from mosaik.errors import ConfigError

if TYPE_CHECKING:
    from mosaik.groups import GroupKey
    from mosaik.machines import StateMachine
    from mosaik.protocol.identity.config import GroupConfig


def find_config(path: str | None) -> str | None:
    """Return the configuration file to read, given the value of ``--config``."""
    if path is None and PATH_VARIABLE not in os.environ and is_file(Path(DEFAULT_FILE)):
        return DEFAULT_FILE
    return path or os.environ.get(PATH_VARIABLE)


def load_config(path: str | None, arguments: dict[str, Any], *, is_node: bool = False) -> Config:
    """Load the configuration from a file, the environment and command-line arguments.

    A node refuses every variable that lacks its section. Other commands use only some of the settings, and
    call `refuse_bare_variables` for those.
    """
    load = Config.load if is_node else read_config
    config = load(find_config(path), arguments=arguments)
    storage = config.storage
    allow_local_stores([(storage.url and storage.full_url()) or "", storage.move_from or ""])
    return config


def node_store(config: Config, *, has_data_dir: bool = False) -> str | None:
    """Return the configured store with its options, or else the default store of a data directory, or None.

    ``has_data_dir`` is True if the command line names a directory that ``config`` lacks.
    """
    has_data_dir = has_data_dir or config.network.data_dir is not None
    return config.storage.full_url() or (DEFAULT_STORE if has_data_dir else None)


def run_setup(config: Config) -> None:
    """Call the function that the setting ``[group] setup`` names, if it is set."""
    from mosaik.state_machine.protocol.factory import call_named

    if (name := config.group.setup) is None:
        return
    search_working_directory()
    if isinstance(result := call_named(name, "run the setup"), Coroutine):
        result.close()
        raise ConfigError(
            f"the setup {name!r} runs before the event loop; declare it without async"
        )


def load_key(config: Config) -> GroupKey:
    """Return the configured group's key."""
    from mosaik.groups import GroupKey

    if config.group.key_file is None:
        raise ConfigError(
            "the group has no key; create one with `mosaik key generate group.key` and set [group] key_file"
        )
    return GroupKey.from_file(
        config.group.key_file, allow_group_access=config.network.allow_group_access
    )


def load_key_and_machine(config: Config) -> tuple[GroupKey, StateMachine[Any, Any, Any]]:
    """Return the configured group's key and a new instance of its state machine."""
    if config.network.name is None:
        raise ConfigError(
            "the node's network has no name; set [network] name in ./mosaik.toml or the --config file"
        )
    return load_key(config), load_machine(config)


def load_machine(config: Config) -> StateMachine[Any, Any, Any]:
    """Return a new instance of the configured group's state machine."""
    from mosaik.state_machine.protocol.factory import create_machine

    if config.group.machine is not None:
        search_working_directory()
    return create_machine(config.group.machine)


def load_group(config: Config) -> tuple[GroupConfig, StateMachine[Any, Any, Any]]:
    """Return the parameters with which a node would join the configured group, and a new state machine.

    The parameters determine the group id.
    """
    from mosaik.discovery.node_tickets import build_validator
    from mosaik.groups import ConsensusConfig
    from mosaik.protocol.identity.config import GroupConfig

    key, machine = load_key_and_machine(config)
    consensus = ConsensusConfig.from_mapping(config.consensus.settings())
    validator = build_validator(config.group, allow_group_access=config.network.allow_group_access)
    auth = [validator] if validator else []
    return GroupConfig(key, consensus, machine.signature(), auth), machine
