"""`Findings`: what an import learns about a file while it reads it."""

from dataclasses import dataclass


@dataclass
class Findings:
    """What the readers of all columns of one file share."""

    #: Spreadsheets separate cells with semicolons where the comma is the decimal mark.
    has_semicolons: bool = False
    #: The order of the first date that could be read in only one, such as 13/02/2026.
    date_order: str | None = None
    #: How many times have lost a digit other than 0.
    cut_times: int = 0
