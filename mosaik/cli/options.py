"""Options that several commands share, as decorators."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from mosaik.cli.config import DEFAULT_FILE, load_config

__all__ = [
    "GROUP_ACCESS_HELP",
    "config_option",
    "data_dir_option",
    "group_access_option",
    "group_option",
    "json_option",
    "yes_option",
]

GROUP_ACCESS_HELP: Final = "Accept key files that their Unix group can access."


def _flag_or_configured(_context: click.Context, _option: click.Parameter, flag: bool) -> bool:
    return flag or load_config(None, {}).network.allow_group_access


config_option: Final = click.option(
    "--config",
    "config_file",
    type=click.Path(),
    help=f"The node's configuration file.  [default: ./{DEFAULT_FILE}]",
)
data_dir_option: Final = click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="The node's data directory. Use it with a bare backend name or a database server's URL.",
)
#: Without the flag, the environment or the configuration file decides.
group_access_option: Final = click.option(
    "--allow-group-access", is_flag=True, callback=_flag_or_configured, help=GROUP_ACCESS_HELP
)
group_option: Final = click.option(
    "--group", metavar="ID", help="Select one group by its hex id, or a prefix of it."
)
json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
yes_option: Final = click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
