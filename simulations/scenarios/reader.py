"""Parse and validate scenario TOML files into the classes of ``model``, reporting all errors at once.

Each field is a key without its unit suffix: ``memory_bytes`` is written as ``memory = "8GB"``. A table with a ``kind``
is a fault, and has that fault's fields as well as those of ``PlannedFault``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import MISSING, dataclass, fields, replace
from types import UnionType
from typing import Annotated, Any, Final, TypeVar, Union, get_args, get_origin, get_type_hints

from gary.compose import ComposeErrors
from gary.spec import Origin, Spec, SpecError, to_json
from gary.spec.limits import NAME, NAME_RULE, NETWORKS_MAX, REPLICAS_MAX
from gary.spec.platforms import platform
from gary.text.text_files import TextFileError
from gary.text.toml_files import parse_toml
from simulations import units
from simulations.content.image_builder import DeclaredImage
from simulations.faults.base import Fault
from simulations.faults.catalogue import KINDS
from simulations.faults.images import TagMoved
from simulations.faults.replication import MODES, SetReplication
from simulations.scenarios import toml_lines
from simulations.scenarios.compose_outline import parse_outline
from simulations.scenarios.deployment_specs import ADDRESS_KINDS, specs_of
from simulations.scenarios.model import Deployments, Hosts, PlannedFault, Scenario

T = TypeVar("T")
SIZE_CHARACTERS_MAX: Final = 1_000_000
FORMINGS: Final = ("at once", "by tokens")
PROFILES: Final = ("lan", "wan")
_UNITS: Final = ("_bytes_per_s", "_bytes", "_s")
_COMPARED_WITH: Final[Mapping[str | int, tuple[str, ...]]] = {
    **dict.fromkeys(("topology", "zone", "zones", "rack"), ("topology",)),
    **dict.fromkeys(("holding", "running", "app"), ("deployments",)),
    "name": ("deployments", "images"),
    "image": ("deployments", "images"),
    "hosts": ("hosts",),
    "at": ("for",),
    "times": ("faults",),
}
"""The sections that each key is validated against. It is skipped if one has errors, since defaults were used there."""
_COUNTS_MAX: Final[Mapping[str | int, int]] = {
    **dict.fromkeys(("replicas", "readers", "up-to"), REPLICAS_MAX),
    "networks": NETWORKS_MAX,
    "times": 100_000,
}
"""Limits for the counts that the memory estimate of a run does not cover."""
_SCALARS: Final[Mapping[Any, Callable[[object], Any]]] = {
    str: units.string,
    int: units.non_negative_integer,
    float: units.number,
    bool: units.flag,
}


@dataclass(frozen=True, slots=True, order=True)
class Problem:
    """One error in a scenario file. ``line`` is 1-based, or 0 for the whole file. The path ``key`` may be empty."""

    line: int
    key: str
    message: str


class ScenarioError(Exception):
    """An invalid scenario file, with all its errors sorted by line."""

    def __init__(self, file: str, problems: list[Problem]) -> None:
        self.file = file
        self.problems = sorted(set(problems))
        super().__init__("\n".join(self.lines()))

    @classmethod
    def of_file(cls, file: str, error: TextFileError) -> ScenarioError:
        """Return the error for a file that is not valid text or TOML."""
        return cls(file, [Problem(error.line, "", f"{error.reason}. {error.hint}" if error.hint else error.reason)])

    def lines(self) -> list[str]:
        """Return one ``FILE:LINE: KEY: message`` line per error."""
        return [
            f"{self.file}{f':{p.line}' if p.line else ''}: {f'{p.key}: ' if p.key else ''}{p.message}"
            for p in self.problems
        ]


def read(text: str, file: str, opened: Callable[[str], str], sets: Sequence[tuple[str, str]] = ()) -> Scenario:
    """Parse the scenario in ``text``. Raises ``ScenarioError``, whose messages name ``file``.

    ``opened(name)`` returns the outline of a Compose file. ``sets`` overrides keys such as ``hosts.0.count``.
    """
    if len(text) > SIZE_CHARACTERS_MAX:
        raise ScenarioError(file, [Problem(1, "", f"the file is longer than {SIZE_CHARACTERS_MAX} characters")])
    try:
        table = parse_toml(text)
    except TextFileError as error:
        raise ScenarioError.of_file(file, error) from error
    reader = _Reader(toml_lines.lines(text), opened)
    for key, value in sets:
        reader.put(table, key, value)
    scenario: Scenario = reader.table(Scenario, table, ())
    reader.validate(scenario)
    if reader.problems:
        raise ScenarioError(file, reader.problems)
    return _with_built(scenario, reader.built)


def _with_built(scenario: Scenario, built: set[str]) -> Scenario:
    """Declare each image that a Compose file builds as a local image for all hosts, unless it is declared already."""
    platforms = tuple(sorted({platform(f"linux/{hosts.architecture}") for hosts in scenario.hosts}))
    names = sorted(built - {image.name for image in scenario.images})
    return replace(scenario, images=(*scenario.images, *(DeclaredImage(name, platforms=platforms) for name in names)))


def key_of(field: str) -> str:
    """Return the TOML key for a field name: without its unit suffix, and with dashes instead of underscores."""
    for unit in _UNITS:
        field = field.removesuffix(unit)
    return field.replace("_", "-")


class _Reader:
    def __init__(self, lines: dict[toml_lines.Path, int], opened: Callable[[str], str]) -> None:
        self.problems: list[Problem] = []
        self.built: set[str] = set()
        self._wrong_sections: set[str | int] = set()
        self._unread_sections: frozenset[str | int] = frozenset()
        self._lines = lines
        self._opened = opened

    def add_problem(self, path: toml_lines.Path, message: str) -> None:
        if path and self._unread_sections.intersection(_COMPARED_WITH.get(path[-1], ())):
            return
        self._wrong_sections.update(path[:1])
        key = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).removeprefix(".")
        self.problems.append(Problem(toml_lines.line_of(path, self._lines), key, message))

    def put(self, table: dict[str, Any], key: str, value: str) -> None:
        """Override the dotted ``key`` in ``table``. The value is parsed as TOML, or else used as a string."""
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
            self.add_problem(path, f"cannot set this key to {value!r}: its parent table or list item does not exist")

    def table(
        self,
        kind: type[Any],
        given: object,
        path: toml_lines.Path,
        beside: frozenset[str] = frozenset(),
        **known: Any,
    ) -> Any:
        """Parse a TOML table into the dataclass ``kind``. ``known`` presets fields; ``beside`` keys are ignored."""
        if not isinstance(given, dict):
            self.add_problem(path, f"{given!r} is not a table")
            return _INVALID
        hints = get_type_hints(kind, include_extras=True)
        own = {key_of(field.name): field for field in fields(kind) if field.name not in known}
        for key in given:
            if key not in own and key not in beside:
                self.add_problem((*path, key), f"unknown key; expected one of {', '.join(sorted({*own, *beside}))}")
        values: dict[str, Any] = dict(known)
        required = {field.name for field in own.values() if field.default is field.default_factory is MISSING}
        for key, field in own.items():
            if key in given:
                values[field.name] = self.value(hints[field.name], given[key], (*path, key))
            elif field.name in required:
                self.add_problem(path, f"missing required key {key}")
        if any(values.get(name, _INVALID) is _INVALID for name in required):
            return _INVALID
        return kind(**{name: value for name, value in values.items() if value is not _INVALID})

    def value(self, hint: Any, given: object, path: toml_lines.Path) -> Any:
        """Parse a TOML value for a field of type ``hint``. If invalid, record the error and return ``_INVALID``."""
        origin, arguments = get_origin(hint), get_args(hint)
        if origin is Annotated:
            return self._parsed(arguments[1], given, path)
        if origin in (Union, UnionType):
            return self.value(next(argument for argument in arguments if argument is not type(None)), given, path)
        if hint is Spec:
            return self._compose(given, path)
        if origin is tuple and arguments[0] is PlannedFault:
            return self._list(given, path, self._planned)
        if origin is tuple:
            return self._list(given, path, lambda item, where: self.value(arguments[0], item, where))
        if origin is not None and issubclass(origin, Mapping):
            return self._mapping(arguments[1], given, path)
        if hint is int and isinstance(given, int) and given > _COUNTS_MAX.get(path[-1], given):
            self.add_problem(path, f"{given} exceeds the limit of {_COUNTS_MAX[path[-1]]}")
            return _INVALID
        if hint in _SCALARS:
            return self._parsed(_SCALARS[hint], given, path)
        return self.table(hint, given, path)

    def validate(self, scenario: Scenario) -> None:
        """Record the errors that involve several values, such as references to unknown zones or deployments."""
        self._unread_sections = frozenset(self._wrong_sections)
        if "hosts" in self._unread_sections:
            scenario = replace(
                scenario, hosts=tuple(Hosts() if group is _INVALID else group for group in scenario.hosts)
            )
        if scenario.nodes < 1:
            self.add_problem(("hosts",), "a cluster needs at least one host")
        elif not any(hosts.count and hosts.joins_s is None for hosts in scenario.hosts):
            self.add_problem(
                ("hosts",), "at least one host must be a member from the start; omit 'joins' for its group"
            )
        if scenario.forming not in FORMINGS:
            self.add_problem(("forming",), f"{scenario.forming!r} is not one of {', '.join(FORMINGS)}")
        if scenario.profile not in PROFILES:
            self.add_problem(("profile",), f"{scenario.profile!r} is not one of {', '.join(PROFILES)}")
        zones = {zone for _, zone in _valid_items(scenario.topology.zones)}
        if not zones or not scenario.topology.racks:
            self.add_problem(("topology",), "the topology needs at least one zone and one rack per zone")
        for number, hosts in _valid_items(scenario.hosts):
            self._known("zone", hosts.zone, zones, ("hosts", number, "zone"))
            self._parsed(_platform, f"linux/{hosts.architecture}", ("hosts", number, "architecture"))
        for number, between in _valid_items(scenario.topology.between):
            if len(between.zones) != 2:
                self.add_problem(("topology", "between", number, "zones"), "must name exactly two zones")
            for _, zone in _valid_items(between.zones):
                self._known("zone", zone, zones, ("topology", "between", number, "zones"))
        images = self._images(scenario)
        apps: dict[str, int] = {}
        for number, deployments in _valid_items(scenario.deployments):
            if deployments.title in apps:
                self.add_problem(("deployments", number, "name"), f"duplicate deployment name {deployments.title!r}")
            apps[deployments.title] = deployments.count
            self._deployable(deployments, ("deployments", number))
        for number, planned in _valid_items(scenario.faults):
            path = ("faults", number)
            self._known("zone", planned.where.zone, zones, (*path, "where", "zone"))
            rack, count = planned.where.rack, scenario.topology.racks
            if rack and not any(_is_numbered(rack, f"{zone}-r", 0, count) for zone in zones):
                message = f"unknown rack {rack!r}; expected a zone name followed by -r0 to -r{count - 1}"
                self.add_problem((*path, "where", "rack"), message)
            self._deployed(planned.where.holding, apps, (*path, "where", "holding"))
            self._deployed(planned.where.running, apps, (*path, "where", "running"))
            if isinstance(planned.fault, SetReplication):
                self._known("mode", planned.fault.mode, set(MODES), (*path, "mode"))
            self._deployed(getattr(planned.fault, "app", ""), apps, (*path, "app"))
            if isinstance(planned.fault, TagMoved):
                self._known("image", planned.fault.image, images, (*path, "image"))
            self._hosts(planned.where.hosts, scenario, (*path, "where", "hosts"))
            if planned.times > 1 and not planned.every_s:
                self.add_problem((*path, "times"), "a repeated fault also needs the key 'every'")
            if planned.at_s > scenario.for_s:
                self.add_problem(
                    (*path, "at"),
                    f"the fault starts after the scenario ends at {units.format_duration(scenario.for_s)}",
                )

    # Helpers

    def _deployable(self, group: Deployments, path: toml_lines.Path) -> None:
        """Check the names, image and volume of a group of deployments, as an agent would."""
        title = group.title if group.count == 1 else f"{group.title}-{group.count}"
        if not NAME.fullmatch(title):
            self.add_problem((*path, "name"), f"invalid deployment name {title!r}: expected {NAME_RULE}")
            return
        if group.replicate and group.replicate not in MODES:
            self.add_problem((*path, "replicate"), f"{group.replicate!r} is not one of {', '.join(MODES)}")
            return
        if group.address and group.address not in ADDRESS_KINDS:
            self.add_problem((*path, "address"), f"{group.address!r} is not one of {', '.join(ADDRESS_KINDS)}")
            return
        try:
            to_json(*specs_of(replace(group, count=1)))
        except SpecError as error:
            self.add_problem(path, f"invalid deployment: {error}")

    def _images(self, scenario: Scenario) -> set[str]:
        """Validate the scenario's image declarations, and return their names."""
        names: set[str] = set()
        for number, image in _valid_items(scenario.images):
            path = ("images", number)
            if image.name in names:
                self.add_problem((*path, "name"), f"duplicate image name {image.name!r}")
            names.add(image.name)
            if image.origin not in tuple(Origin):
                self.add_problem((*path, "origin"), f"{image.origin!r} is not one of {', '.join(Origin)}")
            if not image.size_bytes:
                self.add_problem((*path, "size"), "the image size must be at least one byte")
            if not image.platforms:
                self.add_problem((*path, "platforms"), "must name at least one platform, such as linux/amd64")
            for _, written in _valid_items(image.platforms):
                self._parsed(_platform, written, (*path, "platforms"))
            self._hosts(image.hosts, scenario, (*path, "hosts"))
        return names

    def _hosts(self, names: Sequence[str], scenario: Scenario, path: toml_lines.Path) -> None:
        for _, host in _valid_items(names):
            if not _is_numbered(host, "n", 0, scenario.nodes):
                self.add_problem(path, f"unknown host {host!r}; expected n0 to n{scenario.nodes - 1}")

    def _known(self, what: str, name: str, names: set[str], path: toml_lines.Path) -> None:
        if name and name not in names:
            self.add_problem(path, f"unknown {what} {name!r}; available: {', '.join(sorted(names)) or 'none'}")

    def _deployed(self, name: str, apps: Mapping[str, int], path: toml_lines.Path) -> None:
        if name and not any(
            name == title if count == 1 else _is_numbered(name, f"{title}-", 1, count) for title, count in apps.items()
        ):
            there = (title if count == 1 else f"{title}-1 to {title}-{count}" for title, count in apps.items())
            self.add_problem(path, f"unknown deployment {name!r}; available: {', '.join(there)}")

    def _parsed(self, parse: Callable[[object], Any], given: object, path: toml_lines.Path) -> Any:
        try:
            return parse(given)
        except ValueError as error:
            self.add_problem(path, str(error))
            return _INVALID

    def _list(self, given: object, path: toml_lines.Path, item: Callable[[object, toml_lines.Path], Any]) -> Any:
        if not isinstance(given, list):
            self.add_problem(path, f"{given!r} is not a list")
            return _INVALID
        return tuple(item(element, (*path, number)) for number, element in enumerate(given))

    def _mapping(self, hint: Any, given: object, path: toml_lines.Path) -> Any:
        if not isinstance(given, dict):
            self.add_problem(path, f"{given!r} is not a table")
            return _INVALID
        values = {key: self.value(hint, value, (*path, key)) for key, value in given.items()}
        if path[-1] == "kinds":
            for kind in values.keys() - KINDS.keys():
                self.add_problem((*path, kind), f"unknown fault kind; expected one of {', '.join(KINDS)}")
        return values

    def _planned(self, given: object, path: toml_lines.Path) -> Any:
        if not isinstance(given, dict) or str(given.get("kind")) not in KINDS:
            what = given.get("kind") if isinstance(given, dict) else given
            self.add_problem((*path, "kind"), f"unknown fault kind {what!r}; expected one of {', '.join(KINDS)}")
            return _INVALID
        make = KINDS[given["kind"]].make
        shared = frozenset(key_of(field.name) for field in fields(PlannedFault)) - {"fault"}
        own = frozenset(key_of(field.name) for field in fields(make))  # type: ignore[arg-type]
        fault: Fault = self.table(
            make,
            {key: value for key, value in given.items() if key in own or key not in shared},
            path,
            frozenset({"kind"}) | shared,
        )
        plan = {key: value for key, value in given.items() if key in shared}
        return _INVALID if fault is _INVALID else self.table(PlannedFault, plan, path, fault=fault)

    def _compose(self, given: object, path: toml_lines.Path) -> Any:
        try:
            name = units.string(given)
            spec, built = parse_outline(name, self._opened(name))
        except ComposeErrors as errors:
            for error in errors.errors:
                self.add_problem(path, str(error))
        except ValueError as error:
            self.add_problem(path, str(error))
        else:
            self.built.update(built)
            return spec
        return _INVALID


_INVALID: Final = object()
"""A marker for a value that could not be parsed. The field's default is used, since the scenario will not run."""


def _valid_items(items: Sequence[T]) -> Iterator[tuple[int, T]]:
    """Yield the index and value of each item that was parsed successfully."""
    return ((number, item) for number, item in enumerate(items) if item is not _INVALID)


def _platform(given: object) -> str:
    return platform(units.string(given))


def _is_numbered(name: str, prefix: str, first: int, count: int) -> bool:
    """Whether ``name`` is ``prefix`` followed by one of the ``count`` numbers that start at ``first``."""
    number = name.removeprefix(prefix)
    is_number = number.isdecimal() and len(number) <= len(str(first + count))
    return is_number and name == f"{prefix}{int(number)}" and first <= int(number) < first + count
