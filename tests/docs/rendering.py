"""A hook of MkDocs that corrects how table cells are rendered."""

import re


def on_page_content(html: str, **_: object) -> str:
    # GitHub needs a backslash before a pipe in a cell's code, and Python-Markdown would show it.
    html = re.sub(r"<td>.*</td>", lambda cell: cell[0].replace(r"\|", "|"), html)
    # mkdocs-click writes these for an option whose default is empty or missing.
    return re.sub(r"<td>(``|<code>Sentinel\.UNSET</code>)</td>", "<td></td>", html)
