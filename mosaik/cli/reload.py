"""``mosaik reload``: reload this host's node, and exit with the outcome."""

from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import msgspec

from mosaik._system import local_socket
from mosaik.cli.cluster.connection import Exit
from mosaik.cli.config import find_config, load_config
from mosaik.cli.node.reloads import (
    MAX_RESULT,
    REQUEST,
    Outcome,
    Result,
    home_of,
    socket_name,
)
from mosaik.cli.options import Duration, config_option, json_option
from mosaik.cli.output import print_paragraphs, print_result
from mosaik.errors import ConfigError

#: Seconds that cover the limits of all steps of a deploy. A configured ``task_grace_period`` is added.
_TIMEOUT: Final = 300.0
_STATUSES: Final = {
    Outcome.DEPLOYED: Exit.OK,
    Outcome.UNCHANGED: Exit.OK,
    Outcome.NO_NODE: Exit.UNREACHABLE,
    Outcome.DENIED: Exit.DENIED,
    Outcome.UNKNOWN: Exit.OUTCOME_UNKNOWN,
}


@click.command()
@config_option
@click.option("--data-dir", metavar="DIR", help="The node's --data-dir, if it was given one.")
@click.option(
    "--timeout",
    type=Duration(0.001, 86_400),
    help="How long to wait for the outcome.  [default: 300]",
)
@json_option
def reload(
    config_file: str | None, data_dir: str | None, timeout: float | None, as_json: bool
) -> int:
    """Reload this host's node, and exit with the outcome.

    The node reloads its group keys, its ticket (a signed token that admits it to a group), and the keys that
    verify tickets. If it was started as `mosaik node -- COMMAND`, it also checks and deploys new code. SIGHUP
    does the same, but tells the outcome only to the log.

    The status is 0 only if all of that was reloaded, and the code is deployed or unchanged.
    """
    try:
        config = load_config(config_file, {"network.data_dir": data_dir})
    except ConfigError as error:
        result = Result(Outcome.FAILED, str(error))
    else:
        found = find_config(config_file)
        home = home_of(config.network.data_dir, found)
        result = ask_node(home, timeout or _TIMEOUT + (config.consensus.task_grace_period or 0))
        if result.outcome is Outcome.NO_NODE and not (found or config.network.data_dir):
            result = Result(
                Outcome.NO_NODE,
                f"no node was found, because {home} has no mosaik.toml; pass the node's file with "
                "--config or in MOSAIK_CONFIG, or its --data-dir",
            )
    if as_json or result.is_success:
        print_result(result, result.message, as_json=as_json)
    else:
        print_paragraphs(result.message)
    return _STATUSES.get(result.outcome, Exit.FAILED)


def ask_node(home: Path, timeout: float) -> Result:
    """Ask a node on this host to reload, and return the outcome. Wait for up to ``timeout`` seconds.

    ``home`` identifies the node. It is usually the data directory; see `home_of`.
    """
    if not local_socket.HAS_LOCAL_SOCKETS:
        return Result(Outcome.FAILED, "a node cannot be reloaded on Windows; restart it")
    try:
        connection = local_socket.connect(socket_name(home), timeout, owned=home)
    except ConnectionRefusedError, FileNotFoundError:
        return Result(
            Outcome.NO_NODE,
            f"no `mosaik node` runs for {home} on this host; start it, or pass its --config or "
            "--data-dir",
        )
    except PermissionError as error:
        return Result(
            Outcome.DENIED,
            f"{error}; run this command as the node's user. If the node has another user, a "
            "stranger has taken the name of its socket; send the node SIGHUP instead",
        )
    except OSError as error:
        return Result(Outcome.FAILED, f"cannot reach the node: {error}; send it SIGHUP instead")
    with connection, connection.makefile("rb") as answer:
        with suppress(OSError):  # A node that denies the request does not wait for it.
            connection.sendall(REQUEST)
        try:
            return msgspec.json.decode(answer.readline(MAX_RESULT), type=Result)
        except TimeoutError:
            problem = f"the reload has not ended within {timeout:g} s, and goes on"
        except ConnectionError, msgspec.MsgspecError:
            problem = "the node or its command has ended during the reload"
    return Result(Outcome.UNKNOWN, f"{problem}; see the node's log and `mosaik status`")
