"""How many seeds of each kind the correct code is run with."""

COORDINATION_SEEDS = 4
MACHINE_SEEDS = 3
PARTS, SEEDS = 2, 50
