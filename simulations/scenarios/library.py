"""Find built-in scenarios and scenario files, and apply command-line overrides to them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from importlib.resources import files
from pathlib import Path

from gary.text.text_files import TextFileError, read_text
from simulations import units
from simulations.scenarios.compose_outline import outline
from simulations.scenarios.model import Deployments, Hosts, Scenario
from simulations.scenarios.reader import Problem, ScenarioError, read

_SHIPPED = files("simulations.scenarios") / "shipped"


@dataclass(frozen=True, slots=True)
class Source:
    """An unparsed scenario: its TOML ``text``, its ``file`` name, and outlines of its Compose ``files``."""

    file: str
    text: str
    files: dict[str, str] = field(default_factory=dict)

    def read(self, sets: Sequence[tuple[str, str]] = ()) -> Scenario:
        """Parse the scenario with the overrides ``sets``, named after its file by default. Raises ``ScenarioError``."""
        scenario = read(self.text, self.file, self._opened, sets)
        return scenario if scenario.name else replace(scenario, name=Path(self.file).stem)

    def _opened(self, name: str) -> str:
        if name not in self.files:
            self.files[name] = outline(Path(self.file).parent / name)
        return self.files[name]


def names() -> list[str]:
    """Return the sorted names of the built-in scenarios."""
    return sorted(Path(entry.name).stem for entry in _SHIPPED.iterdir() if entry.name.endswith(".toml"))


def find(given: str) -> Source:
    """Load the built-in scenario or the TOML file named ``given``. Raises ``ScenarioError``."""
    if given in names():
        return Source(f"{given}.toml", (_SHIPPED / f"{given}.toml").read_text(encoding="utf-8"))
    if not given.lower().endswith(".toml"):
        message = f"unknown scenario; expected a .toml file or one of {', '.join(names())}"
        raise ScenarioError(given, [Problem(0, "", message)])
    try:
        text = read_text(Path(given))
    except TextFileError as error:
        raise ScenarioError.of_file(given, error) from error
    if all(line.lstrip()[:1] in ("", "#") for line in text.split("\n")):
        message = "the file is empty; 'gary simulate scenarios zone-loss' prints a scenario to start from"
        raise ScenarioError(given, [Problem(0, "", message)])
    return Source(given, text)


@dataclass(frozen=True, slots=True)
class Overrides:
    """Command-line overrides of a scenario. None keeps the scenario's value; ``sets`` holds the ``--set`` pairs."""

    nodes: int | None = None
    deployments: int | None = None
    for_s: float | None = None
    seed: int | None = None
    chance: bool = False
    """Whether to add random faults of all kinds, between 10% and 90% of the run."""
    sets: tuple[tuple[str, str], ...] = ()

    def apply(self, source: Source) -> Scenario:
        """Return the scenario of ``source`` with these overrides applied. Raises ``ScenarioError``."""
        # Override the duration as a key of the file, so that a fault planned after the end is reported as an error.
        lasts = () if self.for_s is None else (("for", units.format_exact_duration(self.for_s)),)
        scenario = source.read((*self.sets, *lasts))
        scenario = replace(
            scenario,
            seed=scenario.seed if self.seed is None else self.seed,
            hosts=scenario.hosts if self.nodes is None else _spread(scenario.hosts, self.nodes),
            deployments=scenario.deployments if self.deployments is None else _several(scenario, self.deployments),
        )
        if self.chance:
            scenario = replace(
                scenario, chance=replace(scenario.chance, from_s=0.1 * scenario.for_s, for_s=0.8 * scenario.for_s)
            )
        return scenario


def _spread(groups: tuple[Hosts, ...], nodes: int) -> tuple[Hosts, ...]:
    """Resize the host groups proportionally to ``nodes`` hosts in total, with at least one each if there are enough."""
    total, left = sum(group.count for group in groups), nodes
    spread = []
    for number, group in enumerate(groups):
        last = number == len(groups) - 1
        count = left if last else max(1, round(nodes * group.count / total))
        spread.append(replace(group, count=max(0, min(count, left))))
        left -= spread[-1].count
    return tuple(spread)


def _several(scenario: Scenario, count: int) -> tuple[Deployments, ...]:
    first = scenario.deployments[0] if scenario.deployments else Deployments()
    return (replace(first, count=count),) if count else ()
