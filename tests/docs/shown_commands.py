"""The pattern of a `mosaik` command on a page."""

import re

import click

from mosaik.cli.app import cli

#: A command in a console block or in inline code.
SHOWN = re.compile(
    rf"(?:^ *\$ |`)(mosaik (?:{'|'.join(cli.list_commands(click.Context(cli)))})\b[^`\n]*)",
    re.MULTILINE,
)
