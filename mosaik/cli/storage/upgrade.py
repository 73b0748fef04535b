"""``mosaik storage upgrade``: upgrade a store to the current format."""

from __future__ import annotations

from pathlib import Path

import click

from mosaik.admin.upgrade import UpgradeResult, upgrade_store
from mosaik.cli.config import load_config
from mosaik.cli.options import config_option, data_dir_option, json_option
from mosaik.cli.output import print_json, print_warning, progress_bar
from mosaik.errors import ConfigError


@click.command()
@click.argument("url", required=False)
@data_dir_option
@config_option
@json_option
def upgrade(url: str | None, data_dir: Path | None, config_file: str | None, as_json: bool) -> None:
    """Upgrade a stopped node's store to the current format.

    URL defaults to the configured store. A node keeps its store's format until you run this command, so
    that you can return to the previous release. Afterwards older releases refuse the store.

    An interrupted upgrade leaves a usable store. Run the command again to complete it.
    """
    if url is None:
        url, data_dir = _configured_store(config_file, data_dir)
    elif config_file is not None:
        raise ConfigError("pass either URL or --config, not both")
    result = upgrade_store(url, data_dir=data_dir, progress=progress_bar, warn=print_warning)
    if as_json:
        print_json(_as_json(result))
    else:
        click.echo(f"{result.url}: {_describe(result)}")


def _as_json(result: UpgradeResult) -> dict[str, object]:
    schema = {"from": result.old_schema, "to": result.new_schema}
    return {
        "url": result.url,
        "from": str(result.old_format),
        "to": str(result.new_format),
        "schema": schema if result.new_schema else None,
        "converted": result.converted,
        "upgraded": result.upgraded,
    }


def _describe(result: UpgradeResult) -> str:
    changes: list[str] = []
    if result.old_format != result.new_format:
        changes.append(f"upgraded from format {result.old_format} to {result.new_format}")
    if result.old_schema != result.new_schema:
        changes.append(f"migrated from schema {result.old_schema} to {result.new_schema}")
    if result.converted:
        changes.append(f"converted {result.converted:,} entries")
    return ", ".join(changes) or f"format {result.new_format} is up to date"


def _configured_store(config_file: str | None, data_dir: Path | None) -> tuple[str, Path | None]:
    config = load_config(config_file, {})
    if config.storage.url is None:
        raise ConfigError(
            "no store to upgrade; pass its URL, or a backend's name with --data-dir, or set "
            "[storage] url in the configuration"
        )
    if data_dir is None and config.network.data_dir is not None:
        data_dir = Path(config.network.data_dir)
    return config.storage.url, data_dir
