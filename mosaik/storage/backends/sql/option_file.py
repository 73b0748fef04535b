"""The option file of MariaDB's and MySQL's clients, such as ``~/.my.cnf``.

PyMySQL can read one too. But it ignores a missing file, refuses a repeated option, encodes the password as
Latin-1, and lets the file's socket override the host.
"""

import configparser
import os
from pathlib import Path
from typing import Final

from mosaik._util.text_files import iter_text
from mosaik.errors import ConfigError
from mosaik.storage.url import StorageURL

_MAX_PORT: Final = 65535


def read_client_options(path: str, url: StorageURL) -> dict[str, str]:
    """Return the options of the file's ``[client]`` section, with hyphens in their names.

    Bytes that are not UTF-8 become surrogates. Directives such as ``!include`` are ignored.

    Raises:
        ConfigError: The file cannot be read or is malformed.
    """
    where = f"{url}: the option file {path!r}"
    try:
        saved = Path(os.path.expanduser(path)).read_bytes()
        text = "".join(iter_text([saved], errors="surrogateescape"))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{where} cannot be read: {error}; correct defaults_file") from error
    parser = configparser.RawConfigParser(
        allow_no_value=True, strict=False, comment_prefixes=("#", ";", "!")
    )
    try:
        parser.read_file(line.strip() for line in text.split("\n"))  # An indent continues no value.
    except configparser.ParsingError as error:
        if isinstance(error, configparser.MissingSectionHeaderError):
            line = error.lineno
        else:
            line = error.errors[0][0]
        # The parser's message quotes the line, which may hold the password.
        raise ConfigError(
            f"{where} is malformed at line {line}; write the line [client], and below it lines such "
            "as user=NAME"
        ) from None
    found = parser.items("client") if parser.has_section("client") else ()
    options = {name.replace("_", "-"): _unquote(value) for name, value in found if value}
    port = options.get("port", "0")
    if not (url.port or (port.isdecimal() and int(port) <= _MAX_PORT)):
        raise ConfigError(f"{where} has the port {port!r}; write a number up to {_MAX_PORT}")
    return options


def _unquote(value: str) -> str:
    is_quoted = len(value) > 1 and value[0] == value[-1] and value[0] in "'\""
    return value[1:-1] if is_quoted else value
