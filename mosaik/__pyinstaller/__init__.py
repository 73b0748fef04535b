"""The directory of mosaik's hook for PyInstaller, which finds it by the entry point ``pyinstaller40``."""

from pathlib import Path


def hook_dirs() -> list[str]:
    """Return the directories in which PyInstaller looks for hooks."""
    return [str(Path(__file__).parent)]
