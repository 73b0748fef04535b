"""An hour of every feature at once, on three real processes under faults: `python -m tests.endurance`."""
