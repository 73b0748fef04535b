"""How the offline tools report warnings."""

from __future__ import annotations

import logging


def warn(message: str) -> None:
    """Log a warning for the operator. The command line prints those of this logger."""
    logging.getLogger("mosaik.admin").warning("%s", message)
