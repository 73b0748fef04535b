"""A rule of the core, with its scenario and the planted bugs that the scenario must catch."""

from collections.abc import Callable
from dataclasses import dataclass

from tests.planting import Bug

ScenarioFunction = Callable[[], None]


@dataclass(frozen=True)
class Rule:
    """One rule of the core.

    Attributes:
        sentence: What the rule says.
        scenario: A function that fails an assertion if the rule is broken.
        bugs: Ways to break the rule.
    """

    sentence: str
    scenario: ScenarioFunction
    bugs: tuple[Bug, ...]

    @property
    def name(self) -> str:
        return self.scenario.__name__.strip("_").replace("_", " ")


RULES: list[Rule] = []


def rule(sentence: str, *bugs: Bug) -> Callable[[ScenarioFunction], ScenarioFunction]:
    """Register the decorated scenario as the test of a rule."""

    def register(scenario: ScenarioFunction) -> ScenarioFunction:
        RULES.append(Rule(sentence, scenario, bugs))
        return scenario

    return register
