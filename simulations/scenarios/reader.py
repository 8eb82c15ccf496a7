"""Scenario files: TOML whose tables are the classes of ``model``, read with all their errors at once.

A field is a key: ``memory_bytes`` is written as ``memory``, because the value says its unit (``"8GB"``). A table that
has a ``kind`` is a fault, and has that fault's fields beside those of ``Planned``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import MISSING, dataclass, fields, replace
from types import UnionType
from typing import Annotated, Any, Final, TypeVar, Union, get_args, get_origin, get_type_hints

from gary.compose import ComposeErrors
from gary.spec import Origin, Spec
from gary.spec.limits import NETWORKS_MAX, REPLICAS_MAX
from gary.spec.platforms import platform
from gary.text_files import TextFileError
from gary.toml_files import parse_toml
from simulations import units
from simulations.content.image_builder import Declared
from simulations.faults.base import Fault
from simulations.faults.catalogue import KINDS
from simulations.faults.hosts import Upgrade
from simulations.faults.images import TagMoved
from simulations.releases.archive import releases
from simulations.scenarios import places
from simulations.scenarios.model import Hosts, Planned, Scenario
from simulations.scenarios.projects import in_outline

T = TypeVar("T")
SIZE_CHARACTERS_MAX: Final = 1_000_000
FORMINGS: Final = ("at once", "by tokens")
PROFILES: Final = ("lan", "wan")
_UNITS: Final = ("_bytes_per_s", "_bytes", "_s")
_COMPARED_WITH: Final[Mapping[str | int, tuple[str, ...]]] = {
    **dict.fromkeys(("topology", "zone", "zones", "rack"), ("topology",)),
    **dict.fromkeys(("holding", "app"), ("deployments",)),
    "name": ("deployments", "images"),
    "image": ("deployments", "images"),
    "hosts": ("hosts",),
    "at": ("for",),
    "times": ("faults",),
}
"""The sections against which a key is judged. It is not judged if one has errors, since defaults stand in there."""
_COUNTS_MAX: Final[Mapping[str | int, int]] = {
    **dict.fromkeys(("replicas", "readers", "up-to"), REPLICAS_MAX),
    "networks": NETWORKS_MAX,
    "times": 100_000,
}
"""Counts that the estimate of a run's memory does not cover."""
_SCALARS: Final[Mapping[Any, Callable[[object], Any]]] = {
    str: units.word,
    int: units.whole,
    float: units.number,
    bool: units.flag,
}


@dataclass(frozen=True, slots=True, order=True)
class Problem:
    """One thing wrong in a scenario. ``line``: from 1, 0 for the file as a whole. ``key``: its path, may be empty."""

    line: int
    key: str
    said: str


class ScenarioError(Exception):
    """The user's mistake: all that is wrong with a scenario, in the order of its lines."""

    def __init__(self, file: str, problems: list[Problem]) -> None:
        self.file = file
        self.problems = sorted(set(problems))
        super().__init__("\n".join(self.lines()))

    @classmethod
    def of_file(cls, file: str, error: TextFileError) -> ScenarioError:
        """The error of a file that is not text, or not TOML."""
        return cls(file, [Problem(error.line, "", f"{error.reason}. {error.hint}" if error.hint else error.reason)])

    def lines(self) -> list[str]:
        """``FILE:LINE: KEY: what is wrong`` for each problem."""
        return [
            f"{self.file}{f':{p.line}' if p.line else ''}: {f'{p.key}: ' if p.key else ''}{p.said}"
            for p in self.problems
        ]


def read(text: str, file: str, opened: Callable[[str], str], sets: Sequence[tuple[str, str]] = ()) -> Scenario:
    """The scenario that ``text`` is; ``file`` names it in errors. ``opened(name)``: the outline of a Compose file.

    ``sets``: keys (``hosts.0.count``) with other values than the text has. Raises ``ScenarioError``.
    """
    if len(text) > SIZE_CHARACTERS_MAX:
        raise ScenarioError(file, [Problem(1, "", f"is longer than {SIZE_CHARACTERS_MAX} characters")])
    try:
        table = parse_toml(text)
    except TextFileError as error:
        raise ScenarioError.of_file(file, error) from error
    reader = _Reader(places.lines(text), opened)
    for key, value in sets:
        reader.put(table, key, value)
    scenario: Scenario = reader.table(Scenario, table, ())
    reader.judge(scenario)
    if reader.problems:
        raise ScenarioError(file, reader.problems)
    return _with_built(scenario, reader.built)


def _with_built(scenario: Scenario, built: set[str]) -> Scenario:
    """What a Compose file builds is a local image for all hosts, unless the scenario declares it."""
    platforms = tuple(sorted({platform(f"linux/{hosts.architecture}") for hosts in scenario.hosts}))
    names = sorted(built - {image.name for image in scenario.images})
    return replace(scenario, images=(*scenario.images, *(Declared(name, platforms=platforms) for name in names)))


def key_of(field: str) -> str:
    """How a field is written in a file."""
    for unit in _UNITS:
        field = field.removesuffix(unit)
    return field.replace("_", "-")


class _Reader:
    def __init__(self, lines: dict[places.Path, int], opened: Callable[[str], str]) -> None:
        self.problems: list[Problem] = []
        self.built: set[str] = set()
        self._wrong_sections: set[str | int] = set()
        self._unread_sections: frozenset[str | int] = frozenset()
        self._lines = lines
        self._opened = opened

    def wrong(self, path: places.Path, said: str) -> None:
        if path and self._unread_sections.intersection(_COMPARED_WITH.get(path[-1], ())):
            return
        self._wrong_sections.update(path[:1])
        key = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).removeprefix(".")
        self.problems.append(Problem(places.line_of(path, self._lines), key, said))

    def put(self, table: dict[str, Any], key: str, value: str) -> None:
        """Let ``key`` in ``table`` have another value: as TOML has it, or else a text."""
        path = tuple(int(part) if part.isdigit() else part for part in key.split("."))
        try:
            given = parse_toml(f"value = {value}")["value"]
        except TextFileError:
            given = value
        at: Any = table
        try:
            for part in path[:-1]:
                at = at.setdefault(part, {}) if isinstance(at, dict) else at[part]
            at[path[-1]] = given
        except (LookupError, TypeError, AttributeError):
            self.wrong(path, f"there is no such place for {value!r}")

    def table(
        self,
        kind: type[Any],
        given: object,
        path: places.Path,
        beside: frozenset[str] = frozenset(),
        **known: Any,
    ) -> Any:
        """An instance of ``kind``, some of whose fields are ``known``. Keys ``beside`` its own are somebody else's."""
        if not isinstance(given, dict):
            self.wrong(path, f"{given!r} is not a table")
            return _WRONG
        hints = get_type_hints(kind, include_extras=True)
        own = {key_of(field.name): field for field in fields(kind) if field.name not in known}
        for key in given:
            if key not in own and key not in beside:
                self.wrong((*path, key), f"there is no such key; keys are {', '.join(sorted({*own, *beside}))}")
        values: dict[str, Any] = dict(known)
        required = {field.name for field in own.values() if field.default is field.default_factory is MISSING}
        for key, field in own.items():
            if key in given:
                values[field.name] = self.value(hints[field.name], given[key], (*path, key))
            elif field.name in required:
                self.wrong(path, f"lacks {key}")
        if any(values.get(name, _WRONG) is _WRONG for name in required):
            return _WRONG
        return kind(**{name: value for name, value in values.items() if value is not _WRONG})

    def value(self, hint: Any, given: object, path: places.Path) -> Any:
        """What ``given`` means to a field of type ``hint``; ``_WRONG`` if nothing."""
        origin, arguments = get_origin(hint), get_args(hint)
        if origin is Annotated:
            return self._parsed(arguments[1], given, path)
        if origin in (Union, UnionType):
            return self.value(next(argument for argument in arguments if argument is not type(None)), given, path)
        if hint is Spec:
            return self._compose(given, path)
        if origin is tuple and arguments[0] is Planned:
            return self._list(given, path, self._planned)
        if origin is tuple:
            return self._list(given, path, lambda item, where: self.value(arguments[0], item, where))
        if origin is not None and issubclass(origin, Mapping):
            return self._mapping(arguments[1], given, path)
        if hint is int and isinstance(given, int) and given > _COUNTS_MAX.get(path[-1], given):
            self.wrong(path, f"{given} is too many; the limit is {_COUNTS_MAX[path[-1]]}")
            return _WRONG
        if hint in _SCALARS:
            return self._parsed(_SCALARS[hint], given, path)
        return self.table(hint, given, path)

    def judge(self, scenario: Scenario) -> None:
        """What cannot be, though each value by itself could."""
        self._unread_sections = frozenset(self._wrong_sections)
        if "hosts" in self._unread_sections:
            scenario = replace(scenario, hosts=tuple(Hosts() if one is _WRONG else one for one in scenario.hosts))
        if scenario.nodes < 1:
            self.wrong(("hosts",), "a cluster has at least one host")
        elif not any(hosts.count and hosts.joins_s is None for hosts in scenario.hosts):
            self.wrong(("hosts",), "some have to be there from the beginning: without joins")
        if scenario.forming not in FORMINGS:
            self.wrong(("forming",), f"{scenario.forming!r} is none of {', '.join(FORMINGS)}")
        if scenario.profile not in PROFILES:
            self.wrong(("profile",), f"{scenario.profile!r} is none of {', '.join(PROFILES)}")
        zones = {zone for _, zone in _right(scenario.topology.zones)}
        if not zones or not scenario.topology.racks:
            self.wrong(("topology",), "there is at least one zone, and one rack in each")
        for number, hosts in _right(scenario.hosts):
            self._known("zone", hosts.zone, zones, ("hosts", number, "zone"))
            self._released(hosts, ("hosts", number))
            self._parsed(_platform, f"linux/{hosts.architecture}", ("hosts", number, "architecture"))
        for number, between in _right(scenario.topology.between):
            if len(between.zones) != 2:
                self.wrong(("topology", "between", number, "zones"), "names two zones")
            for _, zone in _right(between.zones):
                self._known("zone", zone, zones, ("topology", "between", number, "zones"))
        images = self._images(scenario)
        apps: dict[str, int] = {}
        for number, deployments in _right(scenario.deployments):
            if deployments.title in apps:
                self.wrong(("deployments", number, "name"), f"another deployment is called {deployments.title!r}, too")
            apps[deployments.title] = deployments.count
        for number, planned in _right(scenario.faults):
            path = ("faults", number)
            self._known("zone", planned.where.zone, zones, (*path, "where", "zone"))
            rack, count = planned.where.rack, scenario.topology.racks
            if rack and not any(_is_numbered(rack, f"{zone}-r", 0, count) for zone in zones):
                said = f"there is no rack {rack!r}; they are called as their zone is, and -r0 to -r{count - 1}"
                self.wrong((*path, "where", "rack"), said)
            self._deployed(planned.where.holding, apps, (*path, "where", "holding"))
            self._deployed(getattr(planned.fault, "app", ""), apps, (*path, "app"))
            if isinstance(planned.fault, Upgrade):
                self._released(planned.fault, path)
            if isinstance(planned.fault, TagMoved):
                self._known("image", planned.fault.image, images, (*path, "image"))
            self._hosts(planned.where.hosts, scenario, (*path, "where", "hosts"))
            if planned.times > 1 and not planned.every_s:
                self.wrong((*path, "times"), "needs every")
            if planned.at_s > scenario.for_s:
                self.wrong((*path, "at"), f"is after the end, {units.in_words(scenario.for_s)}")

    # Inside

    def _images(self, scenario: Scenario) -> set[str]:
        """Judge them, and give their names."""
        names: set[str] = set()
        for number, image in _right(scenario.images):
            path = ("images", number)
            if image.name in names:
                self.wrong((*path, "name"), f"another image is called {image.name!r}, too")
            names.add(image.name)
            if image.origin not in tuple(Origin):
                self.wrong((*path, "origin"), f"{image.origin!r} is none of {', '.join(Origin)}")
            if not image.size_bytes:
                self.wrong((*path, "size"), "an image has at least one byte")
            if not image.platforms:
                self.wrong((*path, "platforms"), "names at least one, such as linux/amd64")
            for _, written in _right(image.platforms):
                self._parsed(_platform, written, (*path, "platforms"))
            self._hosts(image.hosts, scenario, (*path, "hosts"))
        return names

    def _hosts(self, names: Sequence[str], scenario: Scenario, path: places.Path) -> None:
        for _, host in _right(names):
            if not _is_numbered(host, "n", 0, scenario.nodes):
                self.wrong(path, f"there is no host {host!r}; they are n0 to n{scenario.nodes - 1}")

    def _known(self, what: str, name: str, names: set[str], path: places.Path) -> None:
        if name and name not in names:
            self.wrong(path, f"there is no {what} {name!r}; there are {', '.join(sorted(names)) or 'none'}")

    def _released(self, agents: Hosts | Upgrade, path: places.Path) -> None:
        self._known("release", agents.release, set(releases()), (*path, "release"))
        if agents.release and agents.version != type(agents)().version:
            self.wrong((*path, "version"), "is for agents of the present version; those of a release say their own")

    def _deployed(self, name: str, apps: Mapping[str, int], path: places.Path) -> None:
        if name and not any(
            name == title if count == 1 else _is_numbered(name, f"{title}-", 1, count) for title, count in apps.items()
        ):
            there = (title if count == 1 else f"{title}-1 to {title}-{count}" for title, count in apps.items())
            self.wrong(path, f"there is no deployment {name!r}; there are {', '.join(there)}")

    def _parsed(self, parse: Callable[[object], Any], given: object, path: places.Path) -> Any:
        try:
            return parse(given)
        except ValueError as error:
            self.wrong(path, str(error))
            return _WRONG

    def _list(self, given: object, path: places.Path, item: Callable[[object, places.Path], Any]) -> Any:
        if not isinstance(given, list):
            self.wrong(path, f"{given!r} is not a list")
            return _WRONG
        return tuple(item(one, (*path, number)) for number, one in enumerate(given))

    def _mapping(self, hint: Any, given: object, path: places.Path) -> Any:
        if not isinstance(given, dict):
            self.wrong(path, f"{given!r} is not a table")
            return _WRONG
        values = {key: self.value(hint, value, (*path, key)) for key, value in given.items()}
        if path[-1] == "kinds":
            for kind in values.keys() - KINDS.keys():
                self.wrong((*path, kind), f"there is no such fault; faults are {', '.join(KINDS)}")
        return values

    def _planned(self, given: object, path: places.Path) -> Any:
        if not isinstance(given, dict) or str(given.get("kind")) not in KINDS:
            what = given.get("kind") if isinstance(given, dict) else given
            self.wrong((*path, "kind"), f"{what!r} is no fault; faults are {', '.join(KINDS)}")
            return _WRONG
        make = KINDS[given["kind"]].make
        shared = frozenset(key_of(field.name) for field in fields(Planned)) - {"fault"}
        own = frozenset(key_of(field.name) for field in fields(make))  # type: ignore[arg-type]
        fault: Fault = self.table(
            make,
            {key: value for key, value in given.items() if key in own or key not in shared},
            path,
            frozenset({"kind"}) | shared,
        )
        plan = {key: value for key, value in given.items() if key in shared}
        return _WRONG if fault is _WRONG else self.table(Planned, plan, path, fault=fault)

    def _compose(self, given: object, path: places.Path) -> Any:
        try:
            name = units.word(given)
            spec, built = in_outline(name, self._opened(name))
        except ComposeErrors as errors:
            for error in errors.errors:
                self.wrong(path, str(error))
        except ValueError as error:
            self.wrong(path, str(error))
        else:
            self.built.update(built)
            return spec
        return _WRONG


_WRONG: Final = object()
"""In place of a value that could not be read: the default is used, since nothing will run anyway."""


def _right(items: Sequence[T]) -> Iterator[tuple[int, T]]:
    """Those that could be read, with their places."""
    return ((number, item) for number, item in enumerate(items) if item is not _WRONG)


def _platform(given: object) -> str:
    return platform(units.word(given))


def _is_numbered(name: str, prefix: str, first: int, count: int) -> bool:
    """Whether ``name`` is one of ``count`` that begin with ``prefix`` and are numbered from ``first`` on."""
    number = name.removeprefix(prefix)
    is_number = number.isdecimal() and len(number) <= len(str(first + count))
    return is_number and name == f"{prefix}{int(number)}" and first <= int(number) < first + count
