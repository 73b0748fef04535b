"""The checks of a path that a user has given: it must be no secret, and must mean what it seems to mean.

No shell reads a configuration file, an env file or a Python string. So ``~``, ``$HOME``, quotes and a
carriage return would become part of a file's name, and data would be stored in another place than was meant.
They are refused rather than expanded, because a node may already keep its data under such a name.

The functions touch the file system only for a path that they would otherwise refuse.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from mosaik._util.urls import MASK
from mosaik.errors import ConfigError

#: The secrets that have a mark: credentials, encryption keys, tickets, and keys as PEM or JWK.
_MARKED: Final = re.compile(
    r"mosaik-credential-\d+\.[\w=-]{16,}|mosaik-encryption-key:\w+|eyJ[\w-]{8,}\.eyJ[\w.-]+"
    r"|-----BEGIN.*|\{.*\bkty\b.*",
    re.DOTALL,
)
#: A group key or a node key, even a damaged one. Directories and files may be named after a hash, so this
#: takes neither a text with a separator nor one with a file's suffix.
_HEX: Final = re.compile(r"(?![^/\\]*\.(?!public)[a-z]{2,8}\Z)(?=[^/\\]*[0-9a-fA-F]{48})[^/\\]*")
#: A random secret in base64, or a key that is still encoded as in a Kubernetes secret.
_BASE64: Final = re.compile(
    r"(?=.*[a-z])(?=.*[A-Z])(?:[\w+/-]{42,}={1,2}|[A-Za-z0-9+]{43,}|[\w-]{43}|[\w-]{86})"
)
#: A line break. An escaped one counts only before a key or at the end, because Windows' paths look alike.
_LINE_BREAK: Final = re.compile(r"[\r\n]|(?:\\[rn]){1,2}(?=[0-9a-fA-F]{48}|[\"']?\Z)")
#: The forms of one component of a path that are refused, each with its description and its remedy.
_MISREAD: Final = (
    (re.compile(r"[\x01-\x1f\x7f]"), "a control character", "remove it, or use Unix line ends"),
    (re.compile(r"\A[\"']|\"\Z"), "a quote in it", "remove the quotes"),
    (re.compile(r"\A~"), "a ~, which is not expanded", "write the path in full"),
    (
        re.compile(r"\$[A-Za-z_{(]|\A%[A-Za-z_]\w{2,}%"),
        "a variable, which is not expanded",
        "write the path in full",
    ),
    (re.compile(r"\A\s|\s\Z"), "white space around a name", "remove it"),
)
#: A node has used a directory that holds one of these: its key, or the record of its logs.
_NODE_FILES: Final = ("key", "manifest")


def is_secret(text: str) -> bool:
    """Return True if a text looks like a key, a credential or a ticket, and not like a path."""
    line = _LINE_BREAK.sub("", text).strip("\"' ")
    return bool(_MARKED.search(text) or _HEX.fullmatch(line) or _BASE64.fullmatch(line))


def mask_secrets(message: str) -> str:
    """Return a message that may quote a command's arguments, without the secrets among them."""
    message = _MARKED.sub(MASK, message)
    return re.sub(r"[^\s'\"()\\]{42,}", lambda it: MASK if is_secret(it[0]) else it[0], message)


def refuse_secret(text: str, what: str, *, base: Path = Path()) -> None:
    """Raise `ConfigError`, without quoting ``text``, if it is a secret and names no file in ``base``."""
    if is_secret(text) and not os.path.lexists(base / text):
        raise ConfigError(
            f"{what} takes a path, but got what looks like a key, a credential or a ticket, which is not "
            "shown here; put it in a file that only its owner can read, and give that file's path"
        ) from None


def check_path(
    path: str | os.PathLike[str], what: str, *, base: Path = Path(), is_data_dir: bool = False
) -> None:
    """Raise `ConfigError` if a path is a secret, or has a form that only a shell would understand.

    Such a form is accepted if the path is in use: it names a file or a directory with files, which for a data
    directory must be a node's. It is also accepted in the existing parents of an absolute path.

    Args:
        path: The path as it was given.
        what: The setting or argument, for the message.
        base: The directory that a relative path starts from.
        is_data_dir: Whether the path names a node's data directory.
    """
    text = os.fsdecode(path)
    refuse_secret(text, what, base=base)
    given = Path(text)
    for each in (given, *given.parents):
        for form, fault, remedy in _MISREAD:
            if not form.search(each.name):
                continue
            if each != given and given.is_absolute() and os.path.isdir(each):
                return
            if _is_in_use(base / given, is_data_dir=is_data_dir):
                return
            raise ConfigError(f"{what} is {text!r}, and has {fault}; {remedy}")


def _is_in_use(path: Path, *, is_data_dir: bool) -> bool:
    if is_data_dir:
        return any(os.path.lexists(path / name) for name in _NODE_FILES)
    with suppress(OSError, ValueError):
        return bool(os.listdir(path))
    return os.path.exists(path)
