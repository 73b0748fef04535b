"""A hook of MkDocs that corrects how table cells are rendered."""

import re


def on_page_content(html: str, **_: object) -> str:
    """GitHub needs a backslash before a pipe in a cell's code, and Python-Markdown would show it."""
    html = re.sub(r"<td>.*</td>", lambda cell: cell[0].replace(r"\|", "|"), html)
    return html.replace("<td>``</td>", "<td></td>")  # mkdocs-click writes an empty default so.
