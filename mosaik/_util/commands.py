"""Makes the commands that a text suggests act on one group.

A text names a command in backticks, without a group. Pasted like that, most commands would act on the group
of `[group]`, and ``mosaik log reset`` would discard every group.
"""

import re
from shlex import quote
from typing import Final

#: These work on a stopped node's store. They get the id, because they can find the log of a configured name
#: only if the file also has the group's machine and parameters.
_ON_STORE: Final = r"log (dump|rebind|reset|restore)|recover plan"
#: These connect to the group, and take its configured name or its id.
_CONNECTED: Final = (
    r"status|backup|snapshot|reconfigure|upgrade|purge|key (revoke|rotate (finish|status))"
    r"|(leader|member|task|timer) [a-z]+"
)
#: These do too, but have no ``--collection``.
_OF_MACHINE: Final = r"schema check|state [a-z]+"
#: These take only a configured name, or else the group's key.
_BY_KEY: Final = r"execute|query|locks?|key issue|(kv|stream) [a-z]+"


def for_group(
    text: str, group: bytes, *, section: str = "", collection: str = "", store: str = ""
) -> str:
    """Return the text with the options that select a group added to each command that takes them.

    A command that has ``--group`` already stays as it is.

    Args:
        text: A message or a remedy.
        group: The group's id.
        section: The group's name in the configuration, if it has one.
        collection: The name with which the group's key was derived, if it was.
        store: The URL for a ``mosaik log reset`` that has no arguments.
    """
    by_id = f"--group {group.hex()[:10]}"
    by_name = section and f"--group {quote(section)}"
    if "`" in collection:
        collection = "NAME"  # A backtick would end the command.
    # The id stays, because two keys may each have a collection of this name.
    unnamed = f"--collection {quote(collection)} {by_id}" if collection else by_id
    selectors = {
        _ON_STORE: by_id,
        _CONNECTED: by_name or unnamed,
        _OF_MACHINE: by_name or by_id,
        _BY_KEY: by_name or "--key-file KEY_FILE",
        "drill": by_name,
    }

    def complete(match: re.Match[str]) -> str:
        command = match[1]
        if command == "log reset" and store:
            command += f" {quote(store)}"
        for names, selector in selectors.items():
            if (
                selector
                and re.match(f"({names})( |$)", command)
                and "--group" not in command.split()
            ):
                return f"`mosaik {command} {selector}`"
        return match[0]

    return re.sub(r"`mosaik ([^`]+)`", complete, text)
