"""The locations of backups."""

from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.storage.backup_location import parse_location


def test_file_url_is_parsed_as_path() -> None:
    assert parse_location("file:///backups/app.backup") == Path("/backups/app.backup")


def test_file_url_of_directory_is_refused() -> None:
    """`Path` drops the slash, so the backup would become a file named like the directory."""
    with pytest.raises(ConfigError, match="must end with the file's name"):
        parse_location("file:///backups/")
