"""The steps of a deploy that has new data: ask all hosts about it, choose, and export what that needs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.deploy.data_choice.choice import Chooser, Unit, Wanted
from gary.core.commands.deploy.data_choice.copies import Copy, Findings, copies_of
from gary.core.commands.deploy.data_choice.reports import DataReport, Sought, read_report
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.commands.volume_names import splits_of
from gary.core.commands.volumes.mounts.carry_over import is_plain_volume, new_data, newly_read_data
from gary.core.commands.volumes.mounts.existing_data import can_run, replicas_by_services
from gary.core.commands.volumes.mounts.initial_contents import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import SALT_SIZE_BYTES, PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.io.snapshot_requests import anonymous_volumes_of
from gary.core.volumes.path_search import salted_hash, trail
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, next_clock, service_of
from gary.protocol import operations as ops
from gary.spec import Mount, MountType, Spec, SpecError, has_home
from gary.spec.host_data import FILE, host_path_of, is_anonymous, relative_path_suffix, source_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.commands.deploy.take_over_plan import TakeOverPlan

ANSWER_WAIT_S: Final = 12.0
EXPORT_WAIT_S: Final = 15.0


async def choose_data(
    here: CommandedNode,
    command: Command,
    state: State,
    spec: Spec,
    hosts: Hosts,
    paths: PathSearchResult,
    take_over: TakeOverPlan | None,
    plan: MountPlan,
) -> None:
    """Add to ``plan`` which existing data the new mounts of ``spec`` get. Raises ``CommandError``."""
    if not (units := [unit for unit in _units(state, spec, hosts, paths, take_over) if unit.copies]):
        return
    search, labels = _Search(here, command, spec, units), command["use_data"] or ()
    found = await search.ask(sorted({*here.cluster.alive, here.node}), measures=False)
    if labels or any(_needs_measuring(unit, found.own) for unit in _with_copies(units, found)):
        having = [node for node, each in found.reports.items() if each.ordinary or each.stored or each.anonymous]
        found = await search.ask(having, measures=True)
    units, wall_s = _with_copies(units, found), here.clock.wall_s()
    claims = [claim for report in found.reports.values() for claim in report.claims]
    plan.earlier_clock = max((claim.since for claim in claims if claim.owner == found.own), default=0)
    clock = next_clock(wall_s, plan.earlier_clock)
    Chooser(spec.name, found.own, hosts, wall_s, clock, command.is_confined, plan, paths).decide(units, labels)
    if plan.locations or take_over:
        search.check_heard()
        plan.ends_groups = any(each.owner == found.own for report in found.reports.values() for each in report.stored)
    if state.spec is None and take_over is None:
        plan.warnings += search.similar_data(units, is_dry_run=command.has_flag("dry_run"))
        if any(copy.owner not in ("", found.own) for unit in units for _, copy in unit.current()):
            _report_anonymous(spec, plan)
    plan.warnings += search.unsearched(hosts)


def _report_anonymous(spec: Spec, plan: MountPlan) -> None:
    """Say that anonymous volumes do not follow a new name. Those that an image declares are not known yet."""
    known = [f"{mount.target} of {each.name}" for each in spec.services for mount in filter(is_anonymous, each.mounts)]
    (plan.warnings if known else plan.notes).append(
        f"{spec.name} does not get the removed application's anonymous volumes ({', '.join(known) or 'if it had any'})"
        "; 'gary export-data' with its name prints the lines that add them to the file"
    )


async def export_chosen(here: CommandedNode, application: str, plan: MountPlan) -> None:
    """Carry out the exports of ``plan``. They continue if that takes too long for one command."""
    from gary.core.commands.replication.export_data import announce_ends, export_group

    async def export_all() -> None:
        # An export renames what is in its place, so the chosen data goes last.
        for group, export in sorted(plan.exports.items(), key=lambda each: not each[1].is_passed_over):
            if export.is_needed:
                plan.notes += await export_group(here, export.application, group, export.kept)
        if plan.ends_groups:
            await announce_ends(here, application)

    await here.tasks.timeout(here.tasks.shield(export_all()), EXPORT_WAIT_S, _still_exporting(application))


def _still_exporting(application: str) -> CommandError:
    """The client repeats a deploy whose error says ``removed``."""
    message = f"cannot deploy {application} yet: the data of a removed application is still being exported"
    return CommandError(ErrorCode.CONFLICT, message, "the export continues; run the command again", {"removed": True})


def _units(
    state: State, spec: Spec, hosts: Hosts, paths: PathSearchResult, take_over: TakeOverPlan | None
) -> Iterator[Unit]:
    """Yield the units, without their copies."""
    coming = replace(state, specs={Generation("", 0, "0"): spec}, groups=())
    together = [{service_of(slot) for slot in groups[0]} for groups in replicas_by_services(coming)]
    tied = set[str]().union(*together)
    together += [{name} for name in coming.services if name not in tied]
    for names in together:
        services, wanted = [coming.services[name] for name in sorted(names)], dict[str, Wanted]()
        slots = [slot for slot in (take_over.replaced if take_over else ()) if service_of(slot) in names]
        written = [(each, mount) for each in filter(has_home, services) for mount in new_data(state, each)]
        read = [(each, mount) for each in services for mount in newly_read_data(state, spec, each)]
        for service, mount in (*written, *read):
            # ``initial_contents`` compares a single file with the user's own.
            is_upload = mount.imprint.startswith(FILE) and mount.beside in paths.former and not slots
            is_known = bool(state.data.locations.claims_to((source_of(mount),), "1"))
            if (host_path_of(mount) or mount.is_external or is_plain_volume(mount)) and not is_upload and not is_known:
                name, former = place_of(spec.name, mount)[1], paths.former.get(mount.beside, set())
                places = (name, *sorted(former - {name}))
                wanted.setdefault(name, Wanted(service.name, mount, places, is_only_read=(service, mount) in read))
        for slot in slots:
            assert take_over is not None
            for target, name in take_over.anonymous_volumes_of(slot).items():
                mount = Mount(MountType.VOLUME, "", target)
                wanted.setdefault(name, Wanted(service_of(slot), mount, (name,), anonymous_volumes_of(slot)))
        compose = take_over.node if take_over and slots else ""
        yield Unit(dict.fromkeys(wanted.values(), ()), partial(can_run, services, hosts=hosts), compose)


def _with_copies(units: Sequence[Unit], found: Findings) -> list[Unit]:
    return [replace(u, copies={each: _copies(found, u, each) for each in u.copies}) for u in units]


def _copies(found: Findings, unit: Unit, wanted: Wanted) -> list[Copy]:
    """What is only read may be on every host on purpose. It needs a choice if a removed application has written it."""
    copies = copies_of(found, wanted.names, unit.can_run)
    if not wanted.is_only_read:
        return copies
    is_inherited = any(copy.owner not in ("", found.own) for copy in copies)
    return copies if is_inherited and not any(copy.is_deployed for copy in copies) else []


def _needs_measuring(unit: Unit, own: str) -> bool:
    """Measuring takes time, so it is left out where there is nothing to compare or to show."""
    places = {(copy.node, copy.is_apart or copy.name != wanted.names[0]) for wanted, copy in unit.current()}
    places |= {(unit.compose, False)} if unit.compose else set()
    return len(places) > 1 or any(copy.owner not in ("", own) for _, copy in unit.pairs())


class _Search:
    def __init__(self, here: CommandedNode, command: Command, spec: Spec, units: Sequence[Unit]) -> None:
        self._node = here
        self._is_confined = command.is_confined
        self._application = spec.name
        self._id = here.enrolment.id_of(spec.name)
        self._salt = here.random_hex(SALT_SIZE_BYTES)
        self._wanted = {name: wanted for unit in units for wanted in unit.copies for name in wanted.names}
        self._reports: dict[NodeId, DataReport] = {}
        self._errors: dict[NodeId, str] = {}

    async def ask(self, nodes: Sequence[NodeId], *, measures: bool) -> Findings:
        """Return all answers so far. A host that fails to measure keeps its earlier one. Raises ``CommandError``."""
        here, own = self._node, salted_hash(self._salt, self._id)
        arguments = {
            "salt": self._salt,
            "own": own,
            "sought": [asdict(self._sought(name, wanted)) for name, wanted in self._wanted.items()],
            "similar": [] if self._is_confined else sorted(set(map(self._key_of, self._wanted.values()))),
            "measures": measures,
        }
        for node, reply in (await ask_each(here, nodes, ops.SEARCH_DATA, arguments, ANSWER_WAIT_S)).items():
            if isinstance(reply, CommandError):
                self._errors[node] = reply.message
            elif reply.get("is_busy"):
                raise _still_exporting(self._application)
            else:
                try:
                    self._reports[node] = self._permitted(read_report(reply), own)
                except SpecError as error:
                    self._errors[node] = f"invalid reply: {error}"
        unheard = [node for node in here.cluster.owners(self._id) if node not in self._reports]
        gone = here.cluster.left | here.cluster.expelled
        unheard = [node for node in unheard if node not in gone]
        return Findings(list(self._wanted), own, self._reports, here.clock.wall_s(), gone, unheard)

    def _sought(self, name: str, wanted: Wanted) -> Sought:
        is_path = name.startswith("/")
        aliases = [f"{self._node.enrolment.id_of(app)}/{key}" for app, key in (() if is_path else splits_of(name))]
        # The records have a volume with ``o: bind`` under its key.
        if wanted.mount.type is MountType.VOLUME:
            aliases.append(f"{self._id}/{wanted.anonymous or source_of(wanted.mount)}")
        hashes = tuple(salted_hash(self._salt, alias) for alias in dict.fromkeys(aliases))
        return Sought(salted_hash(self._salt, name), trail(self._salt, name) if is_path else (), hashes)

    def _key_of(self, wanted: Wanted) -> str:
        mount = wanted.mount
        key = relative_path_suffix(mount) if mount.beside else ""
        return salted_hash(self._salt, wanted.service + (key or f":{mount.source}"))

    def _permitted(self, report: DataReport, own: str) -> DataReport:
        """A key with the role deploy neither gets the data of another application nor learns of it."""
        claims = (each for each in report.claims if each.owner == own or not self._is_confined)
        stored = (each for each in report.stored if each.owner == own or not self._is_confined)
        named = (replace(each, application=self._application) if each.owner == own else each for each in stored)
        return replace(report, claims=tuple(claims), stored=tuple(named))

    def check_heard(self) -> None:
        """Raise if a live host may have a replicated group of the application, which would replace the chosen data."""
        cluster = self._node.cluster
        for node in (each for each in cluster.owners(self._id) if each in self._errors and each not in self._reports):
            cause = f"{cluster.display_name(node)} has data of an earlier deploy, and cannot describe it"
            message = f"cannot deploy {self._application}: {cause}: {self._errors[node]}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "nothing was changed; fix that, and try again")

    def unsearched(self, hosts: Hosts) -> Iterator[str]:
        """Yield a warning for each live host that has not answered, if a removed application's data may matter."""
        for node in sorted(self._errors.keys() - self._reports.keys()):
            if hosts.have_homes or ((profile := self._node.cluster.profile(node)) and profile.keeps):
                yield f"cannot compare the data on {hosts.name(node)} with that on other hosts: {self._errors[node]}"

    def similar_data(self, units: Sequence[Unit], *, is_dry_run: bool) -> Iterator[str]:
        """Yield a warning for each mount that starts without the data that a removed application had in its place."""
        new = {self._key_of(w): w for unit in units for w in unit.copies if w not in dict(unit.current())}
        by_path = {salted_hash(self._salt, wanted.names[0]): wanted for wanted in new.values()}
        first = "" if is_dry_run else f"run '{shell_command('gary remove {}', self._application)}', and then "
        for node, report in sorted(self._reports.items()):
            for each in report.similar:
                if (nested := by_path.get(each.word)) and each.name not in self._wanted:
                    yield (
                        f"{nested.service} mounts {nested.names[0]}, and may start without {each.name}, which a "
                        f"removed application has left on {self._node.cluster.display_name(node)}; to use that data, "
                        f"{first}mount exactly that path in the first deploy"
                    )
                if (wanted := new.get(each.word)) is None or each.name in wanted.names:
                    continue
                owner = f"the removed application {each.application}" if each.application else "a removed application"
                fix = f"set 'name: {each.name}' on the volume {wanted.mount.source}"
                fix = f"mount {each.name} at {wanted.mount.target}" if each.name.startswith("/") else fix
                other = f", or deploy with {shell_command('--name {}', each.application)}" if each.application else ""
                yield (
                    f"{wanted.service} starts without {each.name}, which {owner} has left on "
                    f"{self._node.cluster.display_name(node)}; to use that data, {first}{fix}{other}"
                )
