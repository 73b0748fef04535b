"""How a program that ``mosaik node -- COMMAND`` has started finds that node, its *parent node*.

One environment variable names the node's configuration file, and the options that concern a client. It
holds paths and addresses, and no secret. The usual variables would not do, because they would also
override the file of a client for another cluster.

The node hands down its group key as a default only. A credential that the command names, in a file or a
variable, always comes first. So does a key file that cannot be read, because it may be a credential.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from mosaik._system.locked_files import LockedFiles
from mosaik._util.secret_file import holds_credential
from mosaik.client.settings import CLIENT_SETTINGS
from mosaik.config import (
    PATH_VARIABLE,
    Config,
    names_credential,
    read_config,
    refuse_bare_variables,
    without_group_keys,
)
from mosaik.errors import ConfigError
from mosaik.transport.address import HostPort

_VARIABLE: Final = "MOSAIK_PARENT_NODE"
_KEY_VARIABLE: Final = "MOSAIK_GROUP__KEY_FILE"
_PASSED_ON: Final = (
    "network.bootstrap",
    "network.allow_group_access",
    "group.key_file",
    "group.machine",
)
_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound


class _ParentNode(msgspec.Struct, frozen=True):
    config_file: str | None
    arguments: dict[str, Any]
    #: The ``MOSAIK_CONFIG`` that the command inherits. Another value is the command's own choice.
    inherited_file: str | None = None
    witness_files: LockedFiles | None = None
    #: The ``MOSAIK_GROUP__KEY_FILE`` that the command inherits. Another value is the command's own choice.
    inherited_key: str | None = None


def client_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a node's setting overrides into the overrides for a client on the same host.

    The client dials the node's ``listen`` address, which ``arguments`` must include.
    """
    host, port = HostPort.parse(arguments["network.listen"])
    address = HostPort(_LOOPBACK.get(host, host), port)
    return {
        "network.advertise": [str(address)],
        **{name: arguments.get(name) for name in _PASSED_ON},
    }


def describe_node(
    config_file: str | None, arguments: Mapping[str, Any], witness_files: LockedFiles | None = None
) -> dict[str, str]:
    """Return the environment variables through which a node's child process finds the node.

    ``config_file`` is the node's configuration file, and ``arguments`` are its overrides of the settings.
    """
    inherited_file = os.environ.get(PATH_VARIABLE)
    with suppress(ConfigError):
        if inherited_file and names_credential(inherited_file) is not False:
            is_own = config_file and os.path.realpath(inherited_file) == os.path.realpath(
                config_file
            )
            inherited_file = inherited_file if is_own else None
    node = _ParentNode(
        config_file,
        client_arguments(arguments),
        inherited_file,
        witness_files,
        os.environ.get(_KEY_VARIABLE),
    )
    return {_VARIABLE: msgspec.json.encode(node).decode()}


def has_parent_node() -> bool:
    """Return True if this process runs under ``mosaik node``."""
    return bool(os.environ.get(_VARIABLE))


def parent_witness_files() -> LockedFiles | None:
    """Return the directory in which the parent node publishes its Raft term, or None if there is none.

    A client sends that term with its queries, which can save the leader a round of heartbeats; see
    `mosaik.protocol.calls.witness`. Every client may look there, however it was configured, because each
    file is named after its cluster.
    """
    try:
        return msgspec.json.decode(os.environ[_VARIABLE], type=_ParentNode).witness_files
    except KeyError, msgspec.MsgspecError:
        return None


def load_client_config(path: str | os.PathLike[str] | None) -> Config:
    """Load a client's configuration like `Config.load`, but default to the settings of the parent node.

    If ``MOSAIK_CONFIG`` was set for the child process alone, it is treated like ``path``, because it may name
    a credential with fewer rights, or another cluster.
    """
    config = _read_client_config(path)
    refuse_bare_variables(config, CLIENT_SETTINGS)
    return config


def _read_client_config(path: str | os.PathLike[str] | None) -> Config:
    if not has_parent_node():
        return read_config(path)
    node = _read_parent_node()
    named = path or os.environ.get(PATH_VARIABLE)
    if named and not _is_file_of(node, os.fspath(named)):
        is_restricted = names_credential(named) is not False
        return read_config(named, environ=without_group_keys(os.environ) if is_restricted else None)
    arguments = dict(node.arguments) if path is None else {}
    file = path or node.config_file
    variable = os.environ.get(_KEY_VARIABLE)
    is_chosen = variable and (variable != node.inherited_key or holds_credential(variable))
    if is_chosen or (file and names_credential(file)):
        arguments.pop("group.key_file", None)
    return read_config(file, arguments=arguments)


def is_restricting(path: str | os.PathLike[str]) -> bool:
    """Return True if a configuration file may limit this process to the rights of a client credential.

    That is so if the file is not the parent node's own, and names a credential or an unreadable key file.
    """
    is_inherited = _is_file_of(_read_parent_node(), os.fspath(path))
    return not is_inherited and names_credential(path) is not False


def _read_parent_node() -> _ParentNode:
    try:
        return msgspec.json.decode(os.environ[_VARIABLE], type=_ParentNode)
    except msgspec.MsgspecError as error:
        raise ConfigError(f"{_VARIABLE} is invalid; only `mosaik node` may set it") from error


def _is_file_of(node: _ParentNode, path: str) -> bool:
    if node.config_file and os.path.realpath(path) == os.path.realpath(node.config_file):
        return True
    # In the worker's directory, an inherited relative path may name another file.
    return path == node.inherited_file and not (os.path.isfile(path) and names_credential(path))
