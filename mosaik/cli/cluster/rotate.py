"""``mosaik key rotate``: replace the key of a running group."""

import stat
from contextlib import suppress
from pathlib import Path

import click

from mosaik._system.sharing import rename_over
from mosaik._system.syncs import sync_output_directory
from mosaik._system.users import copy_owner
from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.echo import echo
from mosaik.cli.options import group_access_option, json_option
from mosaik.cli.output import format_table, print_result
from mosaik.client.operator import Operator
from mosaik.errors import ConfigError
from mosaik.protocol.identity.key import GroupKey

_key_file = click.argument("path", type=click.Path(dir_okay=False, path_type=Path))
_DISTRIBUTE = "copy it to every member, and run `mosaik reload` on each"


@click.group()
def rotate() -> None:
    """Replace the key of a running group, without downtime.

    Run `begin`, give the key file to every member, and give the clients new credentials. Once `status` shows
    that the old key is unused, run `finish` and then `prune`.

    You must copy the key file yourself. mosaik never sends the new key over the network, because a thief of
    the old key may be a member. A client or a command that reads a file with both keys uses only the new
    key, so one of its bootstrap addresses must lead to a member that has loaded that file.

    You can repeat every step but `begin`, also after a crash. Each member records in its data directory
    that the old key is retired, so the key stays retired even without `prune`. A node without a data
    directory has to learn that from its peers after each start, so give it the pruned file at once.
    """


@rotate.command()
@_key_file
@group_access_option
def begin(path: Path, allow_group_access: bool) -> None:
    """Add a new key to the key file PATH. Members with this file accept both keys.

    Run it once, and copy the result: each run creates another key.
    """
    key = GroupKey.from_file(path, allow_group_access=allow_group_access).successor()
    _rewrite(path, key)
    echo(f"{path}: added the key {key.fingerprint.short}; {_DISTRIBUTE}")


@rotate.command()
@with_operator
@json_option
async def status(operator: Operator, as_json: bool) -> int:
    """Show the members and clients that lack the new key. Exits with status 1 if there are any."""
    report = await operator.status()
    members = {each.peer: each.key == report.keys[0] for each in report.members}
    # The members without the new key would refuse this operator, and serve only old clients.
    reports = {peer: await operator.status(peer) for peer, is_new in members.items() if is_new}
    clients = {peer: each.old_key_clients for peer, each in reports.items()}
    rows = [
        (
            each.peer[:10],
            printable(each.name or "-"),
            "new" if members[each.peer] else "old" if each.key else "unreachable",
            printable(", ".join(clients.get(each.peer, ["unknown"])) or "none"),
        )
        for each in report.members
    ]
    old = f"{report.keys[1][:10]} is still accepted" if report.keys[1:] else "is not accepted"
    lines = [f"the new key is {report.keys[0][:10]}; the old key {old}", ""]
    lines += format_table([("MEMBER", "NAME", "KEY", "CLIENTS WITH THE OLD KEY"), *rows])
    result = {"keys": report.keys, "has_new_key": members, "old_key_clients": clients}
    print_result(result, lines, as_json=as_json)
    return Exit.OK if all(members.values()) and not any(clients.values()) else Exit.FAILED


@rotate.command()
@with_operator
@json_option
async def finish(operator: Operator, as_json: bool) -> None:
    """Stop accepting the old key for good, and remove the members not known to have the new key.

    Clients with the old key or its credentials are disconnected. A removed member joins again once
    it has the new key. The command is refused unless most voters have the new key, and while a
    member's collections or streams use the old one. If it is interrupted, run it again.
    """
    removed = await operator.finish_key_rotation()
    lines = [f"removed {peer.short}, which has not proved the new key" for peer in removed]
    lines.append(
        "the old key is retired; drop it from the key files with `mosaik key rotate prune`"
    )
    print_result({"removed": [peer.hex() for peer in removed]}, lines, as_json=as_json)


@rotate.command()
@_key_file
@group_access_option
def prune(path: Path, allow_group_access: bool) -> None:
    """Drop the old key from the key file PATH, after `mosaik key rotate finish`."""
    new = GroupKey.from_file(path, allow_group_access=allow_group_access).keys[0]
    _rewrite(path, new)
    echo(f"{path}: holds only the key {new.fingerprint.short}; copy it to every member")


@rotate.command()
@_key_file
@group_access_option
def undo(path: Path, allow_group_access: bool) -> None:
    """Drop the new key from the key file PATH, to abandon a rotation that is not finished.

    The previous content is kept in another file, because the members refuse the old key if the
    rotation was finished after all.

    First return the clients to their old credentials. Afterwards copy the file to each member, and run
    `mosaik reload` there.
    """
    key = GroupKey.from_file(path, allow_group_access=allow_group_access)
    if len(key.keys) == 1:
        raise ConfigError(f"{path} holds only one key, so there is no rotation to undo")
    saved = Path(f"{path}.{key.fingerprint.short}")
    saved.unlink(missing_ok=True)
    key.write_file(saved)
    _rewrite(path, key.keys[1])
    echo(f"{path}: holds only the old key; {_DISTRIBUTE}. {saved} has both keys")


def _rewrite(path: Path, key: GroupKey) -> None:
    """Replace a key file atomically, and keep its mode and owner."""
    path = path.resolve()
    draft = path.with_name(f"{path.name}.tmp")
    draft.unlink(missing_ok=True)
    key.write_file(draft)
    original = path.stat()
    with suppress(PermissionError):
        copy_owner(original, draft)
        draft.chmod(stat.S_IMODE(original.st_mode))
    rename_over(draft, path)
    sync_output_directory(path.parent)
