"""Write the generated tables into their pages: `python -m tests.docs.tables [MODULE ...]`."""

import sys

from bench.report import write
from tests.docs.tables import tables

for page, name, text in tables(sys.argv[1:]):
    write(page, name, text)
