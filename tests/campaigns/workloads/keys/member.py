"""The setup of the members in a small run."""

from unittest.mock import patch


def use_page_file_at_once() -> None:
    patch("mosaik.replica.sessions.keys.pages.FILE_THRESHOLD", 0).start()
