"""The option ``--encoding``, of the commands that read a file of data."""

from typing import Final

import click


def _check(_context: click.Context, _option: object, label: str) -> str:
    if label != "utf-8":
        from webencodings import lookup

        if not label.isascii() or lookup(label) is None:
            raise click.BadParameter(
                "use a name of the WHATWG Encoding Standard, such as windows-1252, latin1, "
                "macintosh, shift_jis or utf-16le"
            )
    return label


encoding_option: Final = click.option(
    "--encoding",
    metavar="NAME",
    default="utf-8",
    show_default=True,
    callback=_check,
    help="The encoding of a file that has no byte order mark, such as windows-1252.",
)


def describe_encoding(encoding: str) -> str:
    """Return the error message for a file whose bytes are not text in this encoding."""
    return (
        f"the text is not {encoding.upper()}; name the file's encoding, as in --encoding windows-1252 "
        "or --encoding utf-16le"
    )
