"""Which new data a deploy asks the hosts about, what it makes of their answers, and the exports that follow."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import starmap
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.deploy.data_choice.choice import Choice, Chooser, Unit, Wanted
from gary.core.commands.deploy.data_choice.copies import Copy, Findings, copies_of
from gary.core.commands.deploy.data_choice.reports import DECODERS, DataQuestion, DataReport, Sought
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.survey import Replies, answers_in, ask_hosts
from gary.core.commands.volume_names import splits_of
from gary.core.commands.volumes.mounts.carry_over import is_plain_volume, new_data, newly_read_data
from gary.core.commands.volumes.mounts.existing_data import replicas_by_services
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.io.snapshot_requests import anonymous_volumes_of
from gary.core.volumes.path_search import salted_hash, trail
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, next_clock, service_of
from gary.spec import Mount, MountType, Spec, has_home
from gary.spec.host_data import FILE, host_path_of, is_anonymous, relative_path_suffix, source_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.commands.deploy.take_over_plan import TakeOverPlan

EXPORT_WAIT_S: Final = 15.0


def choose_data(
    state: State,
    spec: Spec,
    units: Sequence[Unit],
    found: Findings,
    paths: PathSearchResult,
    hosts: Hosts,
    command: Command,
    plan: MountPlan,
) -> Choice:
    """Add to ``plan`` which existing data the ``units`` get. No IO. Raises ``CommandError``."""
    units, reports = _with_copies(units, found), found.reports.values()
    earlier = max((each.since for report in reports for each in report.claims if each.owner == found.own), default=0)
    choice, clock = Choice(deepcopy(paths), earlier_clock=earlier), next_clock(found.wall_s, earlier)
    chooser = Chooser(spec.name, found.own, hosts, found.wall_s, clock, command.is_confined, plan, choice)
    chooser.decide(units, command["use_data"] or ())
    if plan.locations or (state.spec is None and command.has_flag("take_over")):
        # A replicated group of the application on such a host would replace the chosen data.
        for node in (each for each in hosts.owners if each in found.failed):
            cause = f"{hosts.name(node)} has data of an earlier deploy, and cannot describe it: {found.failed[node]}"
            hint = "nothing was changed; fix that, and try again"
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot deploy {spec.name}: {cause}", hint)
        choice.ends_groups = any(each.owner == found.own for report in reports for each in report.stored)
    if state.spec is None and not command.has_flag("take_over"):
        plan.warnings += _similar_data(spec.name, units, found, hosts, is_dry_run=command.has_flag("dry_run"))
        if any(copy.owner not in ("", found.own) for unit in units for _, copy in unit.current()):
            _report_anonymous(spec, plan)
    plan.warnings += [
        f"cannot compare the data on {hosts.name(node)} with that on other hosts: {error}"
        for node, error in found.failed.items()
    ]
    return choice


def _similar_data(
    application: str, units: Sequence[Unit], found: Findings, hosts: Hosts, *, is_dry_run: bool
) -> Iterator[str]:
    """Yield a warning for each mount that starts without the data that a removed application had in its place."""
    new = {_key_of(found.salt, w): w for unit in units for w in unit.copies if w not in dict(unit.current())}
    by_path = {salted_hash(found.salt, wanted.names[0]): wanted for wanted in new.values()}
    first = "" if is_dry_run else f"run '{shell_command('gary remove {}', application)}', and then "
    for node, report in sorted(found.reports.items()):
        for each in report.similar:
            if (nested := by_path.get(each.word)) and each.name not in found.names:
                yield (
                    f"{nested.service} mounts {nested.names[0]}, and may start without {each.name}, which a "
                    f"removed application has left on {hosts.name(node)}; to use that data, "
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
                f"{hosts.name(node)}; to use that data, {first}{fix}{other}"
            )


def _report_anonymous(spec: Spec, plan: MountPlan) -> None:
    """Say that anonymous volumes do not follow a new name. Those that an image declares are not known yet."""
    known = [f"{mount.target} of {each.name}" for each in spec.services for mount in filter(is_anonymous, each.mounts)]
    (plan.warnings if known else plan.notes).append(
        f"{spec.name} does not get the removed application's anonymous volumes ({', '.join(known) or 'if it had any'})"
        "; 'gary export-data' with its name prints the lines that add them to the file"
    )


async def export_chosen(here: CommandedNode, application: str, choice: Choice) -> list[str]:
    """Carry out the exports of ``choice``, and return notes. They continue if that takes too long for one command."""
    from gary.core.commands.replication.export_data import announce_ends, export_group

    async def export_all() -> list[str]:
        notes = []
        # An export renames what is in its place, so the chosen data goes last.
        for group, export in sorted(choice.exports.items(), key=lambda each: not each[1].is_passed_over):
            if export.is_needed:
                notes += await export_group(here, export.application, group, export.kept)
        if choice.ends_groups:
            await announce_ends(here, application)
        return notes

    return await here.tasks.timeout(here.tasks.shield(export_all()), EXPORT_WAIT_S, _still_exporting(application))


def _still_exporting(application: str) -> CommandError:
    """The client repeats a deploy whose error says ``removed``."""
    message = f"cannot deploy {application} yet: the data of a removed application is still being exported"
    return CommandError(ErrorCode.CONFLICT, message, "the export continues; run the command again", {"removed": True})


def units_of(
    state: State, spec: Spec, hosts: Hosts, paths: PathSearchResult, take_over: TakeOverPlan | None
) -> Iterator[Unit]:
    """Yield the units that have new data, without their copies."""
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
        if wanted:
            yield Unit(dict.fromkeys(wanted.values(), ()), partial(hosts.can_run, services), compose)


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


def _key_of(salt: str, wanted: Wanted) -> str:
    key = relative_path_suffix(wanted.mount) if wanted.mount.beside else ""
    return salted_hash(salt, wanted.service + (key or f":{wanted.mount.source}"))


class DataSearch:
    """The part ``data`` of one survey, with the questions that only its answers can raise."""

    def __init__(self, here: CommandedNode, command: Command, application: str, salt: str) -> None:
        self._node = here
        self._command = command
        self._application = application
        self._id = here.enrolment.id_of(application)
        self._salt = salt
        self._wanted: dict[str, Wanted] = {}

    def question(self, units: Sequence[Unit], *, measures: bool = False) -> DataQuestion:
        self._wanted |= {name: wanted for unit in units for wanted in unit.copies for name in wanted.names}
        similar = () if self._command.is_confined else {_key_of(self._salt, each) for each in self._wanted.values()}
        return DataQuestion(tuple(starmap(self._sought, self._wanted.items())), tuple(sorted(similar)), measures)

    async def findings(self, replies: Replies, units: Sequence[Unit]) -> Findings:
        """``units`` are those that follow from the part ``paths`` of ``replies``. Raises ``CommandError``.

        All hosts are asked again if a removed deployment had a mount at another path. Those with data are asked to
        measure it if there is something to compare. One that fails to do so keeps its earlier answer.
        """
        here, id, salt = self._node, self._id, self._salt
        if any(name not in self._wanted for unit in units for wanted in unit.copies for name in wanted.names):
            replies = await ask_hosts(here, replies, id, salt, {"data": self.question(units)})
        found = self._read(replies, {})
        if self._command["use_data"] or any(_needs_measuring(unit, found.own) for unit in _with_copies(units, found)):
            having = [node for node, each in found.reports.items() if each.ordinary or each.stored or each.anonymous]
            measured = await ask_hosts(here, having, id, salt, {"data": self.question(units, measures=True)})
            found = self._read({**replies, **measured}, found.reports)
        return found

    def _read(self, replies: Replies, earlier: Mapping[NodeId, DataReport]) -> Findings:
        cluster, own = self._node.cluster, salted_hash(self._salt, self._id)
        answers, errors = answers_in(replies, "data", DataReport, DECODERS)
        if any(report.is_busy for report in answers.values()):
            raise _still_exporting(self._application)
        reports = {**earlier, **{node: self._permitted(report, own) for node, report in answers.items()}}
        gone, owners = cluster.left | cluster.expelled, cluster.owners(self._id)
        have_homes = owners or self._node.retained_data.of(self._id)
        unheard = [node for node in owners if node not in reports and node not in gone]
        failed = {
            node: error
            for node, error in errors.items()
            if node not in reports and (have_homes or ((its := cluster.profile(node)) and its.keeps))
        }
        return Findings(list(self._wanted), own, reports, self._node.clock.wall_s(), gone, unheard, failed, self._salt)

    def _sought(self, name: str, wanted: Wanted) -> Sought:
        is_path = name.startswith("/")
        aliases = [f"{self._node.enrolment.id_of(app)}/{key}" for app, key in (() if is_path else splits_of(name))]
        # The records have a volume with ``o: bind`` under its key.
        if wanted.mount.type is MountType.VOLUME:
            aliases.append(f"{self._id}/{wanted.anonymous or source_of(wanted.mount)}")
        hashes = tuple(salted_hash(self._salt, alias) for alias in dict.fromkeys(aliases))
        return Sought(salted_hash(self._salt, name), trail(self._salt, name) if is_path else (), hashes)

    def _permitted(self, report: DataReport, own: str) -> DataReport:
        """A key with the role deploy neither gets the data of another application nor learns of it."""
        claims = (each for each in report.claims if each.owner == own or not self._command.is_confined)
        stored = (each for each in report.stored if each.owner == own or not self._command.is_confined)
        named = (replace(each, application=self._application) if each.owner == own else each for each in stored)
        return replace(report, claims=tuple(claims), stored=tuple(named))
