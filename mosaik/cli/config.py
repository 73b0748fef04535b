"""Loads a node's configuration, and the group key and state machine that it names."""

from __future__ import annotations

import os
from importlib import import_module
from pathlib import Path
from typing import Any, Final, TypeGuard

from mosaik.cli.local_classes import allow_local_stores, search_working_directory
from mosaik.config import PATH_VARIABLE, Config
from mosaik.errors import ConfigError
from mosaik.groups import GroupKey
from mosaik.machines import Map, StateMachine

__all__ = ["DEFAULT_FILE", "load_config", "load_key_and_machine"]

#: Read if neither ``--config`` nor the environment names a file.
DEFAULT_FILE: Final = "mosaik.toml"


def load_config(path: str | None, arguments: dict[str, Any]) -> Config:
    """Load the configuration from a file, the environment and command-line arguments.

    Raises:
        ConfigError: The file cannot be read, or a setting is invalid.
    """
    if path is None and PATH_VARIABLE not in os.environ and Path(DEFAULT_FILE).is_file():
        path = DEFAULT_FILE
    config = Config.load(path, arguments=arguments)
    allow_local_stores([config.storage.url or ""])
    return config


def load_key_and_machine(config: Config) -> tuple[GroupKey, StateMachine[Any, Any, Any]]:
    """Return the configured group's key and a new instance of its state machine.

    Raises:
        ConfigError: A setting is missing or invalid.
    """
    if config.network.name is None:
        raise ConfigError("the node's network has no name; set [network] name")
    if config.group.key_file is None:
        raise ConfigError(
            "the group has no key; create one with `mosaik key generate group.key` and set [group] key_file"
        )
    key = GroupKey.from_file(
        config.group.key_file, allow_group_access=config.network.allow_group_access
    )
    return key, _create_machine(config.group.machine)


def _create_machine(name: str | None) -> StateMachine[Any, Any, Any]:
    """Call the factory at ``package.module:name``. The default is a map of strings."""
    if name is None:
        return Map(str, str)
    module, _, attribute = name.partition(":")
    search_working_directory()
    try:
        machine: object = getattr(import_module(module), attribute)()
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        # A missing submodule, as in "orders.py:Orders", suggests a malformed name rather than a wrong path.
        prefix = f"{module.partition('.')[0]}."
        missing = isinstance(error, ModuleNotFoundError) and not str(error.name).startswith(prefix)
        remedy = (
            "start the node in that module's directory, or set PYTHONPATH"
            if missing and attribute
            else "write it as package.module:name, where name can be called without arguments"
        )
        raise ConfigError(f"cannot create the state machine {name!r}: {error}; {remedy}") from error
    if not _is_machine(machine):
        raise ConfigError(f"{name!r} returned a {type(machine).__name__}, not a StateMachine")
    return machine


def _is_machine(value: object) -> TypeGuard[StateMachine[Any, Any, Any]]:
    return isinstance(value, StateMachine)
