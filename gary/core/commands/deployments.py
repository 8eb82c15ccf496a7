"""Deploying, scaling, restarting and removing."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from gary import formats
from gary import spec as specs
from gary.core.commands import deploy_warnings, networks, updates, views
from gary.core.commands.command import Command, Json
from gary.core.commands.lookup import DeploymentLookup
from gary.core.commands.mounts.carry_over import former_sources, seeds_of, with_host_paths, with_sources
from gary.core.commands.mounts.host_paths import host_paths_to_search, with_new_directories
from gary.core.commands.mounts.initial_contents import Hosts, Seeding, seeded, tell_of_host_paths, to_search
from gary.core.commands.mounts.path_search import Found, PathSearch
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.operators import credential_in
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.release_data import notes_on
from gary.core.deployments.assignment import resilience
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.document import Document, Draft
from gary.core.deployments.home_nodes import HEARSAY, HOMES_SINCE
from gary.core.deployments.new_directories import without_used_directories
from gary.core.deployments.pending_deploy import PendingDeploy
from gary.core.deployments.state import Move, Promise, State
from gary.core.requests import Responder
from gary.core.trust.credentials import Credential
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, Generation, NodeId, next_clock, service_of
from gary.reasons import ReasonCode
from gary.spec import Mode, Mount, Spec, SpecError
from gary.spec.data import FILE, TREE
from gary.spec.files import written
from gary.spec.formats import NEW_DIRECTORIES_SINCE
from gary.spec.pinning import with_followers, with_pins_of
from gary.spec.revisions import with_versions_of

DURABLE_WAIT_S = 20.0
MEMBERS_MAX = 128
INSTANCE_SIZE_BYTES = 16
"""Enough that nobody guesses one: whoever knows it has seen the document."""
MARK_SIZE_BYTES = 6
VERSION_SIZE_BYTES = 8
_PINS = "the pins of its images"


class DeploymentCommands:
    """``deploy`` may create a deployment. The others change one whose document this node holds."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup) -> None:
        self._node = here
        self._lookup = lookup

    def deploy(self, command: Command) -> None:
        """A deploy that was given at this node's own socket."""
        spec = self._spec(command)
        self._deploy(spec, self._lookup.to_deploy(spec.name), command)

    def update(self, command: Command, deployment: Deployment) -> None:
        """A deploy that an operator has sent to a member."""
        self._deploy(self._spec(command, deployment), deployment, command)

    def _deploy(self, given: Spec, deployment: Deployment | None, command: Command, found: Found | None = None) -> None:
        """``found``: what hosts have at the paths that its services write; None: they have not been asked."""
        id, spec = self._lookup.id_of(given.name), given
        state = State() if deployment is None else deployment.state
        if deployment is not None:
            check_succession(deployment, spec, command)
            spec = with_sources(spec, former_sources(state, spec), state.spec)
            spec = with_host_paths(state, spec, partial(self._completed, state))
        is_dry_run, may_create = command.says("dry_run"), self._node.upgrade.settled >= NEW_DIRECTORIES_SINCE
        absolute = host_paths_to_search(state, spec, is_dry_run=is_dry_run) if may_create else []
        if found is None and (mounts := to_search(state.spec, spec) + absolute):
            _check_seeds(mounts, command)
            done = partial(self._searched, given, state.effective, command)
            PathSearch(self._node, id, spec, mounts, done).begin(self._to_ask(state, mounts))
            return
        seeding = Seeding()
        if seeds_of(spec):
            spec, seeding = seeded(state, spec, found or Found(), self._hosts(id, command))
        if absolute and found is not None:
            hosts = self._hosts(id, command)
            spec = with_new_directories(state, spec, found, hosts, seeding, is_dry_run=is_dry_run)
        else:
            spec = replace(spec, new_directories=())
        tell_of_host_paths(state, given, spec, seeding)
        if deployment is None:
            self._create(id, self._completed(state, spec), command, seeding)
        else:
            self._write(deployment, self._completed(state, spec), command, seeding)

    def _completed(self, state: State, spec: Spec) -> Spec:
        """``spec`` with the versions of secrets, the pins and the marks of restarts that earlier generations have."""
        latest_first = [state.specs[one] for one in sorted(state.specs, key=lambda one: one.order, reverse=True)]
        earlier = [] if state.spec is None else [state.spec, *latest_first]
        with _refusing_bad_specs(_PINS):
            spec = with_versions_of(earlier, spec, partial(self._node.random_hex, VERSION_SIZE_BYTES))
            spec = with_pins_of(earlier, spec)
            specs.encode(spec)
        if state.spec is not None:
            with _refusing_bad_specs():
                spec = specs.with_restarts_of(state.spec, spec)
                specs.encode(spec)
        return spec

    def _to_ask(self, state: State, mounts: Sequence[Mount]) -> list[NodeId]:
        """Any other host may have a path that is new. One that is not matters on members only."""
        cluster, known = self._node.cluster, seeds_of(state.spec)
        nodes = state.holders if all(mount.beside in known for mount in mounts) else sorted(cluster.alive)
        others = (node for node in nodes if node != self._node.node and node in cluster.alive)
        return [node for node in others if cluster.reads(node) >= HOMES_SINCE]

    def _searched(self, spec: Spec, before: Generation | None, command: Command, found: Found) -> None:
        if command.responder.is_cancelled:
            return
        try:
            deployment = self._lookup.to_deploy(spec.name)
            if before == (None if deployment is None else deployment.state.effective):
                self._deploy(spec, deployment, command, found)
            else:
                message = f"{spec.name} has changed while the hosts were asked for its paths"
                command.responder.fail(CommandError(ErrorCode.CONFLICT, message, "nothing was deployed; try again"))
        except CommandError as error:
            command.responder.fail(error)

    def _hosts(self, id: DeploymentId, command: Command) -> Hosts:
        here, cluster = self._node, self._node.cluster
        rooms = {node: room for node in cluster.alive if (room := cluster.room(node)) is not None}
        have_homes = bool(cluster.owners(id) or here.retained_data.of(id))
        others = {node: cluster.room(node) for node in (*cluster.alive, *cluster.away()) if node not in rooms}
        given_at = "" if command.operator else here.node
        return Hosts(rooms, cluster.display_name, cluster.away(), given_at, have_homes, others)

    def _spec(self, command: Command, deployment: Deployment | None = None) -> Spec:
        spec = spec_in(command, deployment)
        nodes = len(self._node.cluster.alive)
        if any(service.mode is Mode.GLOBAL for service in spec.services) and nodes > MEMBERS_MAX:
            message = f"a global service would make {nodes} members; a document has at most {MEMBERS_MAX}"
            raise CommandError(ErrorCode.REFUSED, message, "use replicas, or constraints that fewer nodes satisfy")
        for network in spec.networks:
            if network.external_name and not network.key and not command.says("dry_run"):
                message = f"the spec has no key for the shared network {network.external_name!r}"
                hint = f"'gary deploy' gets it; others ask for /v1/deployments/{network.external_name}/network"
                raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        for file in (file for service in spec.services for file in service.files):
            if file.payload is None and not file.external:
                message = f"the spec has no value for the {file.kind} {file.name!r}"
                raise CommandError(ErrorCode.BAD_REQUEST, message, "'gary deploy' reads it")
        return specs.within(spec, self._node.upgrade.settled)

    def scale(self, command: Command, deployment: Deployment) -> None:
        counts = command.arguments.get("services")
        if not isinstance(counts, dict) or not counts or not all(isinstance(service, str) for service in counts):
            raise CommandError(ErrorCode.BAD_REQUEST, "nothing to scale", "say SERVICE=N")
        assert deployment.state.spec is not None
        try:
            spec = specs.scaled(deployment.state.spec, counts)
        except SpecError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary status' lists the services") from error
        self._write(deployment, spec, command, Seeding())

    def restart(self, command: Command, deployment: Deployment) -> None:
        """Replace the containers of one service, or of all but the jobs that have finished, as an update does."""
        state = deployment.state
        assert state.spec is not None
        if deployment.pending_deploy is not None:
            message = f"a deploy of {state.name} waits for an upgrade, and a restart would drop it"
            raise CommandError(ErrorCode.CONFLICT, message, f"'gary status {state.name}' says for whose")
        finished = {service_of(promise.slot) for promise in state.promises if _has_completed(state, promise)}
        names = {command.text("service")} if command.arguments.get("service") else state.services.keys() - finished
        if unknown := names - state.services.keys():
            message = f"there is no service {min(unknown)!r} in {state.name}"
            raise CommandError(ErrorCode.NOT_FOUND, message, f"there are: {listed(list(state.services))}")
        if not names:
            hint = f"a job that has finished runs again when it is named: gary restart {state.name}/SERVICE"
            raise CommandError(ErrorCode.CONFLICT, f"nothing of {state.name} runs", hint)
        with _refusing_bad_specs():
            spec = specs.restarted(
                state.spec, with_followers(state.spec, names), self._node.random_hex(MARK_SIZE_BYTES)
            )
            specs.encode(spec)
        self._write(deployment, spec, command, Seeding())

    def remove(self, command: Command, deployment: Deployment) -> None:
        check_not_expelled(self._node)
        name, state = deployment.name, deployment.state
        present = len(views.present_guests(state, deployment.view()))
        if present:
            containers = f"{present} container{'s' if present > 1 else ''}"
            message = f"{name!r} is a network that applications use, with {containers}"
            raise CommandError(ErrorCode.REFUSED, message, "remove them first, or deploy them without it")
        now, draft = self._node.clock.now, deployment.document.draft()
        for instance in sorted(state.instances):
            draft.remove(instance)
        deployment.write(draft, now, lambda at: command.responder.end({"removed": name}))
        deployment.evaluate(now)

    def network(self, command: Command, deployment: Deployment) -> None:
        """What an application's spec has to say to use that network: whoever may command the network may do that."""
        state = deployment.state
        if not state.is_network or state.effective is None:
            message = f"{deployment.name!r} is an application, and no network"
            raise CommandError(ErrorCode.CONFLICT, message, "'gary network ls' lists the networks")
        services = networks.shared_services(state, deployment.view())
        command.responder.end({"name": deployment.name, "key": state.effective.instance, "services": services})

    # Writing a generation. It is told to others once it is durable.

    def _create(self, id: DeploymentId, spec: Spec, command: Command, seeding: Seeding) -> None:
        """The first deploy of a name: this node becomes its first member and sponsor."""
        here, now = self._node, self._node.clock.now
        self._check_way_back(spec, formats.FIRST, command)
        planned = _planned(spec.name, id, None, spec)
        planned["without_network"] = self._hosts_without_network(spec)
        planned["warnings"] = self._warnings(spec, None, command)
        planned["notes"] += self._on_data_that_are_away(id)
        _tell_of(seeding, planned)
        if command.says("dry_run"):
            command.responder.end(planned)
            return
        check_not_expelled(self._node)
        if here.advertising.is_draining:
            raise CommandError(ErrorCode.REFUSED, "this node is leaving", "deploy through another node")
        operator = credential_in(command) if command.arguments.get("operator") else None
        document = self._first_document(id, spec, operator, seeding)
        change = document.replica.heads()[0]
        deployment = here.adopt(id, document)
        deployment.replication.save(now)
        here.events.tell("deploy", f"generation 1 was deployed by {here.settings.name}", deployment=spec.name)
        self._answer_when_durable(deployment, change, planned, command.responder)
        deployment.evaluate(now)

    def _hosts_without_network(self, spec: Spec) -> list[str]:
        """Of all live ones: who will run it is not known yet."""
        return networks.hosts_without(spec.services, self._node.cluster.alive, self._node.cluster)

    def _warnings(self, spec: Spec, state: State | None, command: Command) -> list[str]:
        """What will not fit, and at a deploy what will not move. What ``state`` keeps counts as room."""
        cluster, rooms = self._node.cluster, []
        for node in sorted(cluster.alive):
            if (profile := cluster.profile(node)) is not None:
                kept = () if state is None else map(state.promised, state.promises_of(node))
                rooms.append(deploy_warnings.room_at_best(profile, filter(None, kept)))
        warnings = deploy_warnings.too_many(spec, rooms) if len(rooms) == len(cluster.alive) else []
        if command.operation != "scale":
            warnings += updates.warnings(None if state is None else state.spec, spec)
        return warnings + (deploy_warnings.immovable(spec, rooms) if command.operation == "deploy" else [])

    def _first_document(self, id: DeploymentId, spec: Spec, operator: Credential | None, seeding: Seeding) -> Document:
        """A document with the first generation and this node as its only member. ``operator`` may command it."""
        here = self._node
        document = here.blank_document()
        draft = document.draft()
        for instance in here.tombstones.instances(id):
            draft.remove(instance, is_hearsay=True)
        generation = Generation(here.random_hex(INSTANCE_SIZE_BYTES), next_clock(here.clock.wall_s(), 0), here.node)
        if here.upgrade.settled > formats.FIRST:
            draft.raise_format(here.upgrade.settled)
        draft.deploy(generation, spec, here.upgrade.settled)
        _send_home(seeding, draft)
        if operator is not None:
            draft.grant(generation.instance, operator.key, operator.watchword)
        draft.stay(here.node)
        document.commit(draft)
        return document

    def _on_data_that_are_away(self, id: DeploymentId) -> list[str]:
        here = self._node
        away = sorted(
            here.cluster.display_name(node) for node in here.cluster.owners(id) if node not in here.cluster.alive
        )
        if not away:
            return []
        return [f"{listed(away)}, away now, has data of an earlier deployment of that name: what they belong to waits"]

    def _write(self, deployment: Deployment, spec: Spec, command: Command, seeding: Seeding) -> None:
        """The next generation, unless it would be the same again."""
        here, state, now, responder = self._node, deployment.state, self._node.clock.now, command.responder
        assert state.spec is not None
        assert state.effective is not None
        # Who deploys the same again wants what fails, or has failed for good, to be tried again.
        spec = without_used_directories(state, spec)
        is_new = _differs(state.spec, spec) or state.is_failing
        number = state.number(state.effective) + is_new
        planned = {**_planned(spec.name, deployment.id, state.spec, spec), "generation": number}
        planned["without_network"] = self._hosts_without_network(spec)
        planned["warnings"] = self._warnings(spec, state, command)
        planned["replicas_before"] = {service.name: service.replicas for service in state.spec.services}
        _tell_of(seeding, planned)
        self._check_way_back(spec, state.format, command)
        if command.says("dry_run") or not is_new:
            responder.end(planned)
            return
        check_not_expelled(self._node)
        generation = Generation(state.effective.instance, next_clock(here.clock.wall_s(), state.clock), here.node)
        unable = deployment.unable_to_read(specs.needed_format(spec))
        if unable:
            names = sorted(map(here.cluster.display_name, unable))
            if seeding.homes:
                message = f"hosts have data of {listed(sorted(seeding.homes))}, and {listed(names)} cannot be told that"
                raise CommandError(ErrorCode.REFUSED, message, "upgrade Gary there, and deploy again")
            answer = {**planned, "waits_for": names, "needs": list(specs.needs(spec, state.format))}
            deployment.defer(PendingDeploy(generation, spec), lambda at: responder.end(answer))
            return
        draft = deployment.document.draft()
        draft.deploy(generation, spec, state.format)
        _send_home(seeding, draft)
        change = deployment.write(draft, now)
        here.events.tell("deploy", f"generation {number} was deployed by {here.settings.name}", deployment=spec.name)
        self._answer_when_durable(deployment, change, {**planned, "stamp": views.stamp(generation)}, responder)
        deployment.evaluate(now)

    def _check_way_back(self, spec: Spec, format: int, command: Command) -> None:
        """Raises ``CommandError`` if nodes with ``spec`` could not go back to an older Gary, unless that is allowed."""
        usable = max(format, self._node.upgrade.settled)
        if specs.needed_format(spec) <= usable or command.says("no_way_back"):
            return
        entries, older = ", ".join(specs.needs(spec, usable)), formats.last_version_without(usable + 1)
        message = f"{entries}: Gary {older} does not know that, and the upgrade has not ended"
        hint = "upgrade all nodes and run 'gary upgrade --finish', after which no node can go back; "
        hint += f"or add --no-way-back, after which the nodes that hold {spec.name} cannot"
        raise CommandError(ErrorCode.REFUSED, message, hint)

    def _answer_when_durable(self, deployment: Deployment, change: bytes, answer: Json, responder: Responder) -> None:
        """Answer once enough live members have ``change`` on disk; say how far it got if that takes too long."""
        here = self._node

        def enough() -> int:
            return max(1, resilience(deployment.state, deployment.view()))

        def late(now: float) -> None:
            deployment.replication.wait_no_longer(durable)
            message = f"it is not yet durable on {enough()} nodes; this node goes on trying"
            hint = f"'gary status {deployment.name}' shows what is missing"
            if deployment.replication.failure:
                message = f"this node cannot write to its disk: {deployment.replication.failure}"
                hint = "make room on the disk; it goes on by itself"
            responder.fail(CommandError(ErrorCode.TIMEOUT, "\n".join([message, *answer["warnings"]]), hint))

        def durable(nodes: tuple[NodeId, ...]) -> None:
            here.clock.forget(deadline)
            responder.end({**answer, "durable_on": sorted(here.cluster.display_name(node) for node in nodes)})

        deadline = here.clock.after(DURABLE_WAIT_S, late)
        deployment.replication.when_durable(change, enough, durable)


def spec_in(command: Command, deployment: Deployment | None = None) -> Spec:
    """``deployment``: the one that an order is about. Raises ``CommandError``."""
    try:
        spec = specs.from_json(command.arguments.get("spec"))
    except SpecError as error:
        message = f"the spec is refused: {error}"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "'gary deploy' checks the file") from error
    if deployment is not None and spec.name != deployment.name:
        message = f"the order is about {deployment.name!r}, and its spec about {spec.name!r}"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    return spec


def check_succession(deployment: Deployment, spec: Spec, command: Command) -> None:
    """Raises ``CommandError`` if ``spec`` is of something else than what has its name."""
    old = deployment.state.spec
    assert old is not None
    if old.is_network or spec.is_network:
        what = "a network that applications share" if old.is_network else "an application"
        message = f"the name {spec.name!r} is taken by {what}"
        hint = "choose another name: 'gary ps' and 'gary network ls' list those in use"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)
    shared = {service.name for service in old.services} & {service.name for service in spec.services}
    if not shared and not command.says("replace"):
        running = ", ".join(service.name for service in old.services)
        message = f"the name {spec.name!r} is taken by another application (its services: {running})"
        hint = "choose another with --name; or add --replace, which stops and removes those services"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)


def _check_seeds(mounts: Sequence[Mount], command: Command) -> None:
    """Raises ``CommandError`` if the user has something at one of these paths, and the deploy does not bring it."""
    for mount in mounts:
        if mount.payload is None and mount.imprint.startswith((FILE, TREE)) and not command.says("dry_run"):
            message = f"the spec lacks what lies at {written(mount.beside)}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "deploy again: 'gary deploy' packs it")


def _differs(old: Spec, new: Spec) -> bool:
    """That a directory is not new any more is no reason for a generation. That one may be created now is."""
    allowed = {one for one in new.new_directories if one.may_create}
    return replace(new, new_directories=old.new_directories) != old or not allowed.issubset(old.new_directories)


def _tell_of(seeding: Seeding, planned: Json) -> None:
    planned["notes"] += seeding.notes
    planned["warnings"] += seeding.warnings
    if seeding.needless:
        planned["seeds_needless"] = seeding.needless
    if seeding.host_paths:
        planned["host_paths"] = seeding.host_paths


def _send_home(seeding: Seeding, draft: Draft) -> None:
    for slot, node in sorted(seeding.homes.items()):
        draft.move(Move(slot, HEARSAY, node))


def _has_completed(state: State, promise: Promise) -> bool:
    is_done = promise.reason_code is ReasonCode.COMPLETED and state.is_current(promise)
    return is_done or state.has_completed(promise.slot, promise.node)


@contextlib.contextmanager
def _refusing_bad_specs(added: str = "the label of a restart") -> Iterator[None]:
    """A spec at its limits has no room for what is ``added``."""
    try:
        yield
    except SpecError as error:
        message = f"with {added} the spec is refused: {error}"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "nothing was changed") from error


def _planned(name: str, id: DeploymentId, old: Spec | None, new: Spec) -> Json:
    changes = [
        {"service": change.service, "action": change.action.value, "detail": change.detail}
        for change in specs.changes(old, new)
    ]
    return {
        "name": name,
        "id": id,
        "generation": 1,
        "created": old is None,
        "changes": changes,
        "notes": notes_on(old, new),
        "durable_on": [],
    }
