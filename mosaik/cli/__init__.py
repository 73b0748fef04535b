"""The ``mosaik`` command.

This package only parses arguments and prints results. The work is done by `mosaik.admin` (stores of
stopped nodes), `mosaik.client` (running nodes) and `mosaik.testing`.
"""

from mosaik.cli.app import main as main
