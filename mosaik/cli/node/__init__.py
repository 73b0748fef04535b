"""``mosaik node``: run a node."""

import gc
from contextlib import suppress
from functools import partial
from typing import Any

import click

from mosaik._system.held_signals import StopRequested
from mosaik.cli.options import GROUP_ACCESS_HELP, config_option


@click.command()
@config_option
@click.option("--data-dir", metavar="DIR", help="Directory for the node's key, lock and store.")
@click.option("--listen", metavar="HOST:PORT", help="Address to listen on.")
@click.option(
    "--bootstrap", metavar="HOST:PORT", multiple=True, help="Address of another node; repeatable."
)
@click.option(
    "--monitoring", metavar="HOST:PORT", help="Serve metrics, probes and the dashboard over HTTP."
)
@click.option("--etcd", metavar="HOST:PORT", help="Serve the KeyValue group over etcd's protocol.")
@click.option("--storage", metavar="URL", help="Backend name or storage URL.")
@click.option("--key-file", metavar="FILE", help="Group key file.")
@click.option(
    "--machine", metavar="MODULE:NAME", help="State machine factory.  [default: KeyValue]"
)
@click.option("--safe-mode", is_flag=True, help="Run no timer or task, and start no upgrade.")
@click.option("--allow-group-access", is_flag=True, help=GROUP_ACCESS_HELP)
@click.option(
    "--leave-on-shutdown/--no-leave-on-shutdown",
    default=None,
    help="On SIGTERM or SIGINT, leave the group and delete this node's log.",
)
@click.option(
    "--log-format", type=click.Choice(["text", "json"]), help="Format of the log.  [default: text]"
)
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="Lowest level to log.  [default: info]",
)
@click.option(
    "--reload", is_flag=True, help="With COMMAND: deploy each edit of the machine's code."
)
@click.option("--events", is_flag=True, help="Print events to standard output as JSON lines.")
@click.option("--control", is_flag=True, hidden=True, help="Serve requests on standard input.")
@click.option("--parent", type=int, hidden=True, help="Exit when the process with this id exits.")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
def node(
    config_file: str | None, parent: int | None, command: tuple[str, ...], **options: Any
) -> int:
    """Run a node of the configured groups until SIGTERM or SIGINT.

    The options override the configuration file. `mosaik reload` or SIGHUP reloads the
    group key, the node's ticket (a signed token that admits it to a group), and the keys that verify tickets.

    With a COMMAND, such as `mosaik node -- gunicorn app:app`, run it beside the node, forward signals to
    it, and exit with its status. Its clients need no configuration. A reload then also checks and
    deploys the machine's new code, before the command gets SIGHUP.

    If a state machine's exception ends its group, the node keeps serving its status and its other
    groups, and exits with status 1 on the signal.

    The machine is imported from the working directory or the Python path. The rest of this text applies
    only with a COMMAND.

    The command gets the variable MOSAIK_PARENT_NODE, which holds paths and addresses but no secret.
    `mosaik.web.Member` reads it, and so do `Client.from_config()` and `Operator.from_config()` without a
    path. On Linux, the member also shares a directory `/dev/shm/mosaik-witness-*` with every client in the
    command, whatever its user or credential, to speed up queries. If the group requires tickets, set
    [clients] identity_file and ticket_file for the command's clients.

    On SIGTERM or SIGINT, the member keeps serving until the command has exited, even if the signal went to
    all processes. Send SIGHUP to `mosaik node`, because a signal to the web server does not reach the
    member.

    When the command exits, the member stops gracefully. The exit status is the command's, or the member's
    if the command succeeded. It is 127 if the command was not found, and 126 if it cannot be started for
    another reason. If the member fails, the command gets SIGTERM, and SIGKILL after 30 seconds, and the
    status is not 0. A member that takes over 30 seconds to stop is killed, also during a deploy, so start
    any threads of your setup function with daemon=True.

    The command must stay in the foreground. Processes that it leaves behind get SIGTERM, and SIGKILL after
    30 seconds. If `mosaik node` is killed, a watchdog kills the member, the command and their descendants,
    except those that have started a session of their own. In that case, and on macOS, a node that runs in a
    terminal can miss a process that was left behind.

    The member has no standard input, so breakpoint() fails in it, and its prints go to standard error. The
    command behaves as if your shell or your init system had started it directly:

    Standard streams: The command has all three. If it closes its input or output, the other end notices.
    The node's log also goes to standard error.

    Other descriptors: The command inherits each descriptor under its number, as `gunicorn --bind fd://3`
    needs, and none of mosaik's own.

    Socket activation: The command gets LISTEN_FDS and LISTEN_FDNAMES, and LISTEN_PID is its own id. It
    keeps the sockets through a deploy.

    Environment: MOSAIK_PARENT_NODE is added, and NOTIFY_SOCKET is removed.

    Directory, umask, priority and limits: All are unchanged. The member raises only its own limit on open
    files.

    Ignored signals: They stay ignored, except SIGPIPE and SIGXFSZ. No signal is blocked.

    Signals to the process: The command gets SIGTERM, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGWINCH,
    SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT and the real-time signals.

    Exit status: If a signal has killed the command, `mosaik node` stops the member, and dies of the same
    signal. As PID 1, it exits with 128 plus the signal's number.

    The terminal: The command is in the foreground, reads the keyboard, and can open /dev/tty.

    Ctrl-C and the window's size: The command gets each signal once. If it handles Ctrl-C or Ctrl-Z, the job
    keeps running.

    Ctrl-Z, `fg` and `bg`: These suspend and continue the command. The member keeps serving meanwhile.

    Pipelines and scripts: A pager in the pipeline can read the keyboard. Ctrl-C also ends the calling
    script.

    Closing the terminal: The command gets SIGHUP, and the node stops gracefully. A command that survives
    the signal, as gunicorn does, gets SIGTERM after 3 seconds.

    `nohup`: The command outlives the terminal.
    """
    if options["reload"] and not command:
        raise click.UsageError(
            "--reload needs a command, as in `mosaik node --reload -- flask run`"
        )
    if command and (options["events"] or options["control"]):
        raise click.UsageError(
            "the command has the standard streams; use --log-format json, not --events"
        )
    # Starting leaves little garbage, and searching for it takes a tenth of the time.
    gc.disable()  # `run_node` enables it when the groups are joined.
    click.get_current_context().call_on_close(gc.enable)
    from mosaik._system.processes import exit_with_parent
    from mosaik._util.code_files import CodeFiles
    from mosaik.cli.config import find_config, load_config
    from mosaik.cli.node.controls import SignalControls
    from mosaik.cli.node.run import run_node
    from mosaik.config import refuse_development_data

    if parent is not None:
        exit_with_parent(parent)
    if not (config_file or options["data_dir"]) and (found := find_config(None)):
        refuse_development_data(found)
    arguments = {
        "network.data_dir": options["data_dir"],
        "network.listen": options["listen"],
        "network.bootstrap": list(options["bootstrap"]) or None,
        "network.allow_group_access": options["allow_group_access"] or None,
        "consensus.safe_mode": options["safe_mode"] or None,
        "monitoring.listen": options["monitoring"],
        "etcd.listen": options["etcd"],
        "storage.url": options["storage"],
        "group.key_file": options["key_file"],
        "group.machine": options["machine"],
        "group.leave_on_shutdown": options["leave_on_shutdown"],
        "logging.format": options["log_format"],
        "logging.level": options["log_level"],
    }
    with suppress(StopRequested):
        if command:
            from mosaik.cli.node.host.supervisor import run_host

            gc.enable()
            return run_host(command, config_file, arguments, reloads=options["reload"])
        load = partial(load_config, config_file, arguments, is_node=True)
        click.get_current_context().call_on_close(partial(setattr, CodeFiles, "of_process", None))
        controls = SignalControls(load, find_config(config_file))
        with controls.reloads:
            # The nodes of the test kit and of `mosaik cluster up` have a parent, and may run anywhere.
            controls.needs_lasting_log = parent is None
            run_node(controls, events=options["events"], control=options["control"])
    return 0
