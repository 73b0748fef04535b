"""A few seeds of the consensus simulator. They cost the most, so a mutation meets them last."""

import pytest

from tests.simulation.core import Simulation


@pytest.mark.parametrize("seed", range(4))
def test_core_passes_seed(seed: int) -> None:
    Simulation(seed).run()
