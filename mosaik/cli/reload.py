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

    The status is 0 only if all of that was reloaded, and the code is deployed or unchanged. The node is
    found by its data directory. In a container, run this command with `docker exec`.

    A deploy first compares every module that the member has imported, including libraries, with its file.
    If none has changed, and the settings machine and setup have the same names, the member stays. Otherwise
    a new process runs setup, imports the machines, and makes the check of `mosaik schema check` against
    each running group. If any of that fails, or takes two minutes, the old member and the old workers keep
    serving. The check needs a quorum, and members with allow_admin = true.

    The new process then replaces the member. It has read the configuration again, but keeps data_dir,
    listen and the storage URL. If it fails at this point, the node stops the COMMAND too. Restart the node
    instead if the group has halted, if you add a group or set move_from, or if you have changed only
    settings or data files.

    Last, the COMMAND gets SIGHUP, so that it replaces its workers. The deploy is refused if the COMMAND has
    installed no handler for that signal 30 seconds after its start. That cannot be seen on systems other
    than Linux, or behind a wrapper that passes the signal on, and the node then ends with status 129.
    Workers of `gunicorn --preload` get a new group key only by a restart.

    A task with process=True imports your modules from disk. To avoid mixing two releases, its process is
    killed if a module differs from the node's code or is gone. No task of that function then starts until
    the file has its old content again, or until a deploy or a restart. A library that only a task imports
    counts as changed if its file was written after the node started, even by a chown or a new hard link, as
    uv makes. The standard library, data files, zip archives and programs that a task starts are not
    compared.

    These are the outcomes, with their exit statuses:

    deployed, unchanged (0): The member runs the code on disk. The COMMAND has survived SIGHUP for five
    seconds, but may still be replacing its workers.

    refused (1): The old code keeps serving, but keys and tickets were reloaded. A node without a COMMAND
    refuses all changed code, although its tasks may import changed files from then on.

    offline (1): The member runs the new code, but has not caught up within a minute.

    failed (1): The new configuration, key or ticket cannot be used, and the old one stays. This is also the
    outcome if the node is stopping, or if the COMMAND ignores SIGHUP.

    no_node (3): No `mosaik node` runs with these settings.

    denied (4): The caller is neither the node's user nor root.

    unknown (6): The node or its COMMAND has exited meanwhile, or --timeout has passed while the reload
    continues.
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
