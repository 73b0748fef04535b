"""``python -m bench.demo_picture`` runs the demo, and draws its output as the README's picture."""

import subprocess
import sys
from collections.abc import Sequence
from html import escape
from typing import Final

from bench.report import DOCS, ROOT

__all__ = ["main"]

PICTURE: Final = DOCS / "images" / "demo.svg"

#: The sizes are in pixels.
_MARGIN: Final = 16
_LINE_HEIGHT: Final = 19
_CHARACTER_WIDTH: Final = 8
_FONT: Final = 'font-family="Menlo, Consolas, DejaVu Sans Mono, monospace" font-size="13"'


def main() -> None:
    """Write the picture. It takes about half a minute, and fails if the demo does."""
    command = [sys.executable, "-m", "examples.demo"]
    done = subprocess.run(
        command, cwd=ROOT, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    PICTURE.write_text(_terminal(["$ make demo", *done.stdout.splitlines()]), "utf-8")


def _terminal(lines: Sequence[str]) -> str:
    """Return an SVG image of these lines, in which the command and the result stand out."""
    width = 2 * _MARGIN + _CHARACTER_WIDTH * max(map(len, lines))
    height = 2 * _MARGIN + _LINE_HEIGHT * len(lines)
    size = f'width="{width}" height="{height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {height}" {_FONT}>',
        f'<rect {size} rx="6" fill="#1f2430"/>',
    ]
    for number, line in enumerate(lines, 1):
        style = (
            'fill="#8ee09b" font-weight="bold"' if number in {1, len(lines)} else 'fill="#d8dee9"'
        )
        baseline = _MARGIN + _LINE_HEIGHT * number - 5
        parts.append(f'<text x="{_MARGIN}" y="{baseline}" {style}>{escape(line)}</text>')
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    main()
