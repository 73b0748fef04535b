"""``mosaik storage upgrade``: upgrade a store to the current format."""

from __future__ import annotations

from pathlib import Path

import click

from mosaik.admin.upgrade import upgrade_store
from mosaik.cli.config import load_config
from mosaik.cli.options import config_option, data_dir_option, json_option
from mosaik.cli.output import print_json
from mosaik.errors import ConfigError

__all__ = ["upgrade"]


@click.command()
@click.argument("url", required=False)
@data_dir_option
@config_option
@json_option
def upgrade(url: str | None, data_dir: Path | None, config_file: str | None, as_json: bool) -> None:
    """Upgrade a stopped node's store to the current format.

    URL defaults to the configured store. A node also upgrades its store when it starts; this command lets
    you choose the time.

    The upgrade is atomic and irreversible: older versions of mosaik refuse the store afterwards.
    """
    if url is None:
        url, data_dir = _configured_store(config_file, data_dir)
    elif config_file is not None:
        raise ConfigError("pass either URL or --config, not both")
    redacted, old, new = upgrade_store(url, data_dir=data_dir)
    if as_json:
        print_json({"url": redacted, "from": old, "to": new, "upgraded": old != new})
    elif old == new:
        click.echo(f"{redacted}: format {new} is up to date")
    else:
        click.echo(f"{redacted}: upgraded from format {old} to {new}")


def _configured_store(config_file: str | None, data_dir: Path | None) -> tuple[str, Path | None]:
    config = load_config(config_file, {})
    if config.storage.url is None:
        raise ConfigError(
            "no store to upgrade; pass its URL, or set [storage] url in the configuration"
        )
    if data_dir is None and config.network.data_dir is not None:
        data_dir = Path(config.network.data_dir)
    return config.storage.url, data_dir
