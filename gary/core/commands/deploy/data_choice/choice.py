"""Decide which data each set of services starts on, or refuse the deploy if it could mean several. No IO.

The user chooses by a *label*: ``HOST`` for the volumes and paths that the file names, and ``HOST:APPLICATION`` for data
that a removed application has in another place there, such as replicated storage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NoReturn

from gary.core.commands.deploy.data_choice.copies import Copy, Standing
from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.initial_contents import shown_size
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.volumes.path_search import OTHER
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.spec import Mount, MountType
from gary.spec.host_data import TREE, source_of
from gary.text.shell_commands import shell_command

_TIME_UNITS = ((86_400, "days"), (3600, "h"), (60, "min"))


@dataclass(frozen=True, slots=True)
class Wanted:
    """A new mount of ``service``. ``names``: its volume or path, and those that an earlier deploy has used instead.

    ``anonymous``: for an anonymous volume of Compose, the name that ``anonymous_volumes_of`` gives its slot.
    """

    service: str
    mount: Mount
    names: tuple[str, ...]
    anonymous: str = ""
    is_only_read: bool = False


@dataclass(frozen=True, slots=True)
class Unit:
    """The new mounts of services that run on one host, with their copies. ``compose``: the node of their take-over."""

    copies: Mapping[Wanted, Sequence[Copy]]
    can_run: Callable[[NodeId], bool]
    compose: NodeId = ""

    @property
    def services(self) -> str:
        return listed(sorted({wanted.service for wanted in self.copies}))

    def pairs(self) -> Iterator[tuple[Wanted, Copy]]:
        return ((wanted, copy) for wanted, copies in self.copies.items() for copy in copies)

    def current(self) -> list[tuple[Wanted, Copy]]:
        """Return what the first replica could start on. A path that Gary has never used is left to ``mounts``."""
        known = {wanted for wanted, copy in self.pairs() if copy.claim or not copy.name.startswith("/")}
        return [(w, copy) for w, copy in self.pairs() if copy.is_current and copy.index == "1" and w in known]


@dataclass(slots=True)
class StoreExport:
    """A removed application's group. ``kept``: see ``ExportData``. ``is_passed_over``: some of its data is not used."""

    application: str
    is_needed: bool = False
    is_passed_over: bool = False
    kept: set[str] = field(default_factory=set)


@dataclass(slots=True)
class Choice:
    """What follows from the chosen data, besides its locations.

    - ``paths``: what the hosts will have.
    - ``details``: see ``Hosts``.
    - ``exports``: the replicated groups that may have to be exported first, by ID.
    - ``ends_groups``: hosts have copies of the application's earlier groups, and must learn which have ended.
    - ``earlier_clock``: the highest clock in the records that hosts have kept from a removed deployment of this name.
    """

    paths: PathSearchResult
    details: dict[tuple[str, NodeId], str] = field(default_factory=dict)
    exports: dict[str, StoreExport] = field(default_factory=dict)
    ends_groups: bool = False
    earlier_clock: int = 0


@dataclass(frozen=True, slots=True)
class Chooser:
    """Adds its decisions to ``plan`` and ``choice``.

    ``own``: see ``Findings``. ``clock`` is higher than that of each record of the application.
    """

    application: str
    own: str
    hosts: Hosts
    wall_s: float
    clock: int
    is_confined: bool
    plan: MountPlan
    choice: Choice

    def decide(self, units: Sequence[Unit], labels: Sequence[str]) -> None:
        """``labels``: the user's choices. Raises ``CommandError``."""
        offered = {self._label(wanted, copy) for unit in units for wanted, copy in unit.current()}
        used = {self._decide(unit, labels, offered) for unit in units}
        for label in (each for each in labels if each not in used):
            message = f"cannot deploy {self.application}: {label} has no data that this deploy could use"
            raise CommandError(
                ErrorCode.NOT_FOUND, message, "to see the choices, deploy with --dry-run instead of --use-data"
            )
        # Groups are planned with all these places, so that none gets data from two hosts.
        for wanted, copy in (pair for unit in units if self.plan.locations for pair in unit.current()):
            if copy.claim and all(each.name != self._source(wanted, copy) for each in self.plan.locations):
                self._locate(wanted, copy)

    def _decide(self, unit: Unit, labels: Sequence[str], offered: set[str]) -> str:
        """Return the label that was used, if any."""
        current = unit.current()
        for wanted, copy in unit.pairs():
            self.choice.details[copy.name, copy.node] = self._details(copy)
            if copy.is_deployed and copy.is_apart and not unit.compose:
                self._refuse_deployed(wanted, copy)
        if unit.compose:
            return self._take_over(unit, labels)
        if label := next((each for each in labels if self._applies(unit, each, offered)), ""):
            self._use(unit, self._node_of(label), label)
            return label
        if not self.hosts.have_homes and not any(copy.claim for _, copy in unit.pairs()):
            return ""  # ``existing_data`` places a first deploy.
        if any(copy.owner != self.own for _, copy in current):
            if len({copy.node for _, copy in current}) > 1 or len(dict(current)) < len(current):
                self._refuse_several(unit, current)
            if self._is_out_of_reach(unit):
                self._refuse_out_of_reach(unit, *current[0])
            self._use(unit, current[0][1].node, "")
        self._warn_of_older(unit)
        return ""

    def _label(self, wanted: Wanted, copy: Copy) -> str:
        application = self.application if copy.store is None else copy.store.application
        return self.hosts.name(copy.node) + (f":{application}" if copy.is_apart or copy.name != wanted.names[0] else "")

    def _node_of(self, label: str) -> NodeId:
        nodes = (*self.hosts.rooms, *self.hosts.other_rooms)
        return next((node for node in nodes if self.hosts.name(node) == label.partition(":")[0]), "")

    def _applies(self, unit: Unit, label: str, offered: set[str]) -> bool:
        """Whether ``label`` chooses data of ``unit``. An older copy counts only if no unit has a current one there."""
        if label in offered:
            return any(self._label(wanted, copy) == label for wanted, copy in unit.current())
        node = self._node_of(label)
        # A repeated command finds the replicated data already exported.
        there = (c for w, c in unit.pairs() if self._label(w, c) == label or (c.node == node and c.claim))
        has_copy = any(copy.standing is not Standing.SUPERSEDED and copy.index == "1" for copy in there)
        return bool(node) and (has_copy or self._is_out_of_reach(unit))

    def _is_out_of_reach(self, unit: Unit) -> bool:
        """Whether another application has left the data on a host that the services cannot use."""
        foreign = (copy for _, copy in unit.current() if copy.owner not in ("", self.own))
        return any(copy.usage is None or not unit.can_run(copy.node) for copy in foreign)

    def _take_over(self, unit: Unit, labels: Sequence[str]) -> str:
        label = self.hosts.name(unit.compose)
        left = ((w, c) for w, c in unit.pairs() if c.standing is Standing.RECORDED and not c.is_deployed)
        others = [(w, c) for w, c in left if self._label(w, c) != label and (c.index == "1" or c.is_apart)]
        # On another host, another application may have its own data at the same path.
        others = [(w, c) for w, c in others if c.owner == self.own or c.node == unit.compose or c.name[0] != "/"]
        if others and label not in labels:
            own = [(wanted, copy) for wanted, copy in unit.pairs() if self._label(wanted, copy) == label]
            sets = self._listing([*own, *others]) if own else f"[{label}] nothing; {self._listing(others)}"
            hint = (
                f"to continue with Compose's data, add {_option(label)}; for the other, run 'docker compose down' and "
                f"deploy with {_option(self._label(*others[0]))} instead of --take-over; neither deletes a volume"
            )
            cause = f"{unit.services} could start on different data: {sets}; nothing was changed"
            raise CommandError(ErrorCode.CONFLICT, f"cannot take over {self.application}: {cause}", hint)
        for wanted, copy in others:
            self._pass_over(wanted, copy, Copy(wanted.names[0], unit.compose, None))
        return label

    def _use(self, unit: Unit, node: NodeId, label: str) -> None:
        if not unit.can_run(node):
            message = f"cannot deploy {self.application}: {unit.services} cannot run on {self.hosts.name(node)}"
            raise CommandError(ErrorCode.REFUSED, message, "let it run there first; you can then use 'gary move'")
        for wanted, copies in unit.copies.items():
            there = [c for c in copies if c.node == node and c.index == "1"]
            chosen = max(there, key=lambda c: (self._label(wanted, c) == label, c.is_current), default=None)
            for copy in (c for c in copies if c is not chosen and (c.claim or (chosen and c.is_current))):
                if copy.index == "1":
                    self._pass_over(wanted, copy, chosen)
                elif copy.is_current:
                    self._take(wanted, copy, has_rival=False)
            if chosen is not None:
                self._take(wanted, chosen, has_rival=any(not each.is_apart for each in there))
            elif missed := next((c for w, c in unit.current() if w == wanted), None):
                self._locate(wanted, missed, is_released=True)
                self.plan.warnings.append(
                    f"{self.hosts.name(node)} lacks {missed.name}, so it starts without that data"
                )

    def _take(self, wanted: Wanted, copy: Copy, *, has_rival: bool) -> None:
        note, mount = f"{wanted.service} starts on {self._described(wanted, copy)}", wanted.mount
        if copy.store is not None and (copy.owner != self.own or has_rival):
            self._export(copy).is_needed = True
            note += ", which is exported first" + "; what is in its place is renamed to NAME.before-DATE-ID" * has_rival
        self.plan.notes.append(note)
        self._locate(wanted, copy)
        if copy.name.startswith("/") and copy.index == "1":
            self.choice.paths.imprints.setdefault(copy.name, {})[copy.node] = TREE + OTHER
            self.choice.paths.lacking.get(copy.name, set()).discard(copy.node)
            self.choice.paths.used.add(copy.name)
            self.choice.paths.former |= {mount.beside: {copy.name}} if mount.beside else {}

    def _pass_over(self, wanted: Wanted, copy: Copy, chosen: Copy | None) -> None:
        """Keep ``copy`` out of use. The application's own replicated group must end, or it would continue."""
        note = f"{self._described(wanted, copy)} is kept and not used"
        if copy.store is not None:
            export, name = self._export(copy), f"{self.application}_{wanted.service}" if wanted.anonymous else copy.name
            is_in_the_way = chosen is not None and chosen.place == (copy.node, copy.name, "")
            export.kept.update([wanted.anonymous or copy.name] if is_in_the_way else ())
            export.is_passed_over = True
            if copy.owner == self.own:
                export.is_needed = True
                note += f"; it is exported as {name}.before-DATE-ID" if is_in_the_way else "; it is exported there"
        if note not in self.plan.notes:
            self.plan.notes.append(note)

    def _export(self, copy: Copy) -> StoreExport:
        assert copy.store is not None
        return self.choice.exports.setdefault(copy.store.group, StoreExport(copy.store.application))

    def _source(self, wanted: Wanted, copy: Copy) -> str:
        source = copy.name if wanted.mount.type is MountType.BIND else source_of(wanted.mount)
        return source.removeprefix(f"{self.application}_")

    def _locate(self, wanted: Wanted, copy: Copy, *, is_released: bool = False) -> None:
        node = "" if is_released else copy.node
        self.plan.locations.append(VolumeClaim(self._source(wanted, copy), copy.index, node, self.clock, 1))

    # Messages

    def _warn_of_older(self, unit: Unit) -> None:
        """At a path on another host, older files are usually just a checkout."""
        for wanted, used in () if self.is_confined else unit.current():
            older = (copy for copy in unit.copies[wanted] if copy.standing is Standing.PASSED_OVER)
            remove = shell_command("gary remove {}", self.application)
            self.plan.warnings += [
                f"{wanted.service} continues with {self._described(wanted, used)}, and not with the older "
                f"{self._described(wanted, copy)}; to use that, run '{remove}' and deploy with "
                f"{_option(self._label(wanted, copy))}"
                for copy in older
                if copy.node == used.node or not copy.name.startswith("/")
            ]

    def _refuse_several(self, unit: Unit, current: Sequence[tuple[Wanted, Copy]]) -> NoReturn:
        message = f"cannot deploy {self.application}: {unit.services} could start on different data"
        if self.is_confined:
            raise CommandError(ErrorCode.CONFLICT, message, "ask an admin to deploy it once, and to choose the data")
        options = " or ".join(dict.fromkeys(_option(self._label(*pair)) for pair in current))
        hint = f"choose with {options}; the other data is kept"
        raise CommandError(ErrorCode.CONFLICT, f"{message}: {self._listing(current)}", hint)

    def _refuse_out_of_reach(self, unit: Unit, wanted: Wanted, copy: Copy) -> NoReturn:
        cause = f"{unit.services} cannot use the newest data, which is {self._described(wanted, copy)}"
        fix = "deploy again when that host answers" if copy.usage is None else "let it run on that host first"
        if copy.store is not None and copy.usage is None:
            fix += f", or see which copies '{shell_command('gary export-data {}', copy.store.application)}' offers"
        hint = f"{fix}; to start with whatever another host has, even nothing, add --use-data HOST"
        raise CommandError(ErrorCode.CONFLICT, f"cannot deploy {self.application}: {cause}", hint)

    def _refuse_deployed(self, wanted: Wanted, copy: Copy) -> NoReturn:
        host = self.hosts.name(copy.node)
        cause = f"another application still runs with {copy.name} on {host}, and has it in replicated storage"
        hint = (
            "to rename that application, first run 'gary remove APP', which keeps its volumes; to run both, give "
            f"{wanted.service} a volume or path of its own"
        )
        raise CommandError(ErrorCode.CONFLICT, f"cannot deploy {self.application}: {cause}", hint)

    def _listing(self, pairs: Iterable[tuple[Wanted, Copy]]) -> str:
        sets: dict[str, dict[str, None]] = {}
        for wanted, copy in pairs:
            heading = f"[{self._label(wanted, copy)}] {self._where(copy)}"
            sets.setdefault(heading, {})[_name(wanted, copy) + self._details(copy)] = None
        return "; ".join(f"{heading}: {listed(list(data))}" for heading, data in sets.items())

    def _described(self, wanted: Wanted, copy: Copy) -> str:
        return f"{_name(wanted, copy)} {self._where(copy)}{self._details(copy)}"

    def _where(self, copy: Copy) -> str:
        host = self.hosts.name(copy.node)
        if copy.store is not None:
            return f"in the replicated storage of the removed {copy.store.application} on {host}"
        return f"from an earlier deploy on {host}" if copy.claim else f"on {host}"

    def _details(self, copy: Copy) -> str:
        if (usage := copy.usage) is None:
            return " (the host has not answered)"
        if self.is_confined or not (usage.is_complete or usage.written_s):
            return ""
        if not (usage.size_bytes or usage.written_s):
            return " (empty)"
        age_s = max(0.0, self.wall_s - usage.written_s)
        unit_s, unit = next((each for each in _TIME_UNITS if age_s >= 2 * each[0]), (1, "s"))
        size, age = shown_size(usage.size_bytes), f"{age_s / unit_s:.0f} {unit}"
        if usage.is_complete:
            return f" ({size}, last written {age} ago)"
        return f" (at least {size}, last written at most {age} ago)"


def _name(wanted: Wanted, copy: Copy) -> str:
    return f"the anonymous data of {wanted.service}" if wanted.anonymous else copy.name


def _option(label: str) -> str:
    return shell_command("--use-data {}", label)
