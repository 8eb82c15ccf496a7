"""Handles the deploy, scale, restart and remove commands."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from gary import formats
from gary import spec as specs
from gary.core.commands import deploy_replication, deploy_warnings, networks, restored_specs, status_json, updates
from gary.core.commands.backup_json import deploy_notes
from gary.core.commands.command import Command, Json
from gary.core.commands.deploy_data_check import check_data_stays_reachable
from gary.core.commands.deploy_disk_estimate import DiskEstimate
from gary.core.commands.deploy_host_check import add_host_warnings
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.mounts.carry_over import former_sources, with_host_paths, with_sources, writable_relative_mounts
from gary.core.commands.mounts.host_paths import host_paths_to_search, with_new_directories
from gary.core.commands.mounts.initial_contents import (
    Hosts,
    MountPlan,
    plan_initial_contents,
    relative_mounts_to_search,
    report_host_paths,
)
from gary.core.commands.mounts.path_search import PathSearch, PathSearchResult
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.operators import parse_credential
from gary.core.commands.preconditions import check_not_expelled, not_held
from gary.core.commands.release_data import unshared_data_notes
from gary.core.deployments.data.home_nodes import GUESSED_TURN, HOMES_SINCE
from gary.core.deployments.data.missing_mount_directories import without_used_directories
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document, Draft
from gary.core.deployments.documents.pending_deploy import PendingDeploy
from gary.core.deployments.documents.state import Move, Promise, State
from gary.core.deployments.generations.history import add_generation
from gary.core.deployments.generations.history_records import Cause
from gary.core.deployments.scheduling.assignment import resilience
from gary.core.trust.credentials import Credential
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, Generation, NodeId, next_clock, service_of
from gary.reasons import ReasonCode
from gary.shell_commands import shell_command
from gary.spec import Mode, Mount, Spec, SpecError
from gary.spec.files import shown_path
from gary.spec.formats import NEW_DIRECTORIES_SINCE
from gary.spec.host_data import FILE, TREE
from gary.spec.pinning import with_pins_of, with_restart_dependents
from gary.spec.replication_defaults import mentions_replication
from gary.spec.revisions import with_versions_of

DURABLE_WAIT_S = 20.0
MEMBERS_MAX = 128
INSTANCE_SIZE_BYTES = 16
"""Large enough that an instance ID cannot be guessed, so knowing it proves access to the deployment's document."""
MARK_SIZE_BYTES = 6
VERSION_SIZE_BYTES = 8
_DIGESTS = "the image digests"


class DeploymentCommands:
    """Handles the commands that create, change or remove a deployment.

    Only ``deploy`` can create one. The other commands require this node to hold the deployment's document.
    """

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup) -> None:
        self._node = here
        self._lookup = lookup

    def deploy(self, command: Command) -> None:
        """Create or update a deployment, for a client on this node's own API socket."""
        spec = self._spec(command)
        self._check_addresses(spec, command, lambda: self._deploy(spec, self._lookup.to_deploy(spec.name), command))

    def update(self, command: Command, deployment: Deployment) -> None:
        """Update a deployment, for an operator whose signed command was relayed through another node."""
        spec = self._spec(command, deployment)

        def go_on() -> None:
            if self._lookup.held(deployment.id) is not deployment:
                raise not_held()
            self._deploy(spec, deployment, command)

        self._check_addresses(spec, command, go_on)

    def _check_addresses(self, spec: Spec, command: Command, go_on: Callable[[], None]) -> None:
        """A restore is not refused. While the original still has the address, the restored application waits for it."""
        if command.operation == restored_specs.RESTORE or not any(each.floating_addresses for each in spec.services):
            go_on()
            return
        from gary.core.commands.deploy_address_check import check_addresses

        self._lookup.to_deploy(spec.name)  # Only a member knows which addresses the application already has.
        check_addresses(self._node, self._lookup.id_of(spec.name), spec, command, go_on)

    def _deploy(
        self, given: Spec, deployment: Deployment | None, command: Command, found: PathSearchResult | None = None
    ) -> None:
        """Plan the bind mounts of the spec, then create or update the deployment.

        ``found`` is what the hosts have at the mounted paths. If it is None and those paths matter, the hosts are
        searched first and this method is called again.
        """
        id, spec = self._lookup.id_of(given.name), given
        state = State() if deployment is None else deployment.state
        restored_specs.check_backup_secret(spec, command)
        if command.operation == restored_specs.RESTORE:
            self._restore(id, spec, deployment, command)
            return
        spec = restored_specs.with_unfinished_restore(state, spec)
        if deployment is not None:
            check_name_available(deployment, spec, command)
            spec = with_sources(spec, former_sources(state, spec), state.spec)
            spec = with_host_paths(state, spec, partial(self._with_carried_over, state))
        is_dry_run, may_create = command.has_flag("dry_run"), self._node.upgrade.settled >= NEW_DIRECTORIES_SINCE
        absolute = host_paths_to_search(state, spec, is_dry_run=is_dry_run) if may_create else []
        judged = _paths_to_judge(state, spec)
        if found is None and (
            mounts := [*relative_mounts_to_search(state.spec, spec), *dict.fromkeys(absolute + judged)]
        ):
            _check_contents_included(mounts, command)
            done = partial(self._on_search_done, given, state.effective, command)
            search = PathSearch(self._node, id, spec, mounts, done, asks_shared=bool(judged))
            search.begin(self._nodes_to_search(state, mounts))
            return
        spec, waiting, warnings = self._covered(state, spec, found or PathSearchResult(), command)
        seeding = MountPlan()
        if writable_relative_mounts(spec):
            spec, seeding = plan_initial_contents(state, spec, found or PathSearchResult(), self._hosts(id, command))
        if judged and found is not None:
            from gary.core.commands.mounts.existing_paths import place_at_existing_paths

            place_at_existing_paths(state, spec, found, self._hosts(id, command), seeding)
        if absolute and found is not None:
            hosts = self._hosts(id, command)
            spec = with_new_directories(state, spec, found, hosts, seeding, is_dry_run=is_dry_run)
        else:
            spec = replace(spec, new_directories=())
        report_host_paths(state, given, spec, seeding)
        seeding.waiting, seeding.warnings = waiting, [*seeding.warnings, *warnings]
        if deployment is None:
            self._create(id, self._with_carried_over(state, spec), command, seeding)
        else:
            self._write(deployment, self._with_carried_over(state, spec), command, seeding)

    def _covered(
        self, state: State, spec: Spec, found: PathSearchResult, command: Command
    ) -> tuple[Spec, set[str], list[str]]:
        """Return the fields of the deploy's ``Coverage``. An agent without replicated data never loads that module."""
        if not any(map(mentions_replication, (*spec.services, *state.services.values()))):
            return spec, set(), []
        from gary.core.commands.mounts.coverage import plan_coverage
        from gary.core.commands.mounts.path_owners import PathOwners

        cluster, usable = self._node.cluster, max(state.format, self._node.upgrade.settled)
        may_select = usable >= formats.DATA_SELECTION or command.has_flag("no_way_back")
        plan = plan_coverage(state, spec, PathOwners(found, (*cluster.alive, *cluster.away())), may_select=may_select)
        return plan.spec, plan.waiting, plan.warnings

    def _restore(self, id: DeploymentId, spec: Spec, deployment: Deployment | None, command: Command) -> None:
        """Deploy the spec of a backup. Its mounts were planned when it was first deployed."""
        if deployment is None:
            homes = restored_specs.directory_homes(spec, self._node.node)
            self._create(id, self._with_carried_over(State(), spec), command, MountPlan(homes=homes))
        else:
            self._write(deployment, self._with_carried_over(deployment.state, spec), command, MountPlan())

    def _with_carried_over(self, state: State, spec: Spec) -> Spec:
        """Return ``spec`` with the secret versions, image digests and restart labels of earlier deploys."""
        latest_first = [
            state.specs[generation]
            for generation in sorted(state.specs, key=lambda generation: generation.order, reverse=True)
        ]
        earlier = [] if state.spec is None else [state.spec, *latest_first]
        with _refusing_bad_specs(_DIGESTS):
            spec = with_versions_of(earlier, spec, partial(self._node.random_hex, VERSION_SIZE_BYTES))
            spec = with_pins_of(earlier, spec)
            specs.encode(spec)
        if state.spec is not None:
            with _refusing_bad_specs():
                spec = specs.with_restarts_of(state.spec, spec)
                specs.encode(spec)
        return spec

    def _nodes_to_search(self, state: State, mounts: Sequence[Mount]) -> list[NodeId]:
        """Return the other live nodes to search for the host paths of ``mounts``.

        A path that is new to the deployment could be on any host. For known paths, only its members are searched.
        """
        cluster, known = self._node.cluster, writable_relative_mounts(state.spec)
        nodes = state.holders if all(mount.beside in known for mount in mounts) else sorted(cluster.alive)
        others = (node for node in nodes if node != self._node.node and node in cluster.alive)
        return [node for node in others if cluster.reads(node) >= HOMES_SINCE]

    def _on_search_done(self, spec: Spec, before: Generation | None, command: Command, found: PathSearchResult) -> None:
        if command.responder.is_cancelled:
            return
        try:
            deployment = self._lookup.to_deploy(spec.name)
            if before == (None if deployment is None else deployment.state.effective):
                self._deploy(spec, deployment, command, found)
            else:
                message = (
                    f"cannot deploy {spec.name}: the deployment changed while the hosts were checked for its bind "
                    "mounts"
                )
                command.responder.fail(CommandError(ErrorCode.CONFLICT, message, "nothing was deployed; try again"))
        except CommandError as error:
            command.responder.fail(error)

    def _hosts(self, id: DeploymentId, command: Command) -> Hosts:
        here, cluster = self._node, self._node.cluster
        rooms = {node: room for node in cluster.alive if (room := cluster.room(node)) is not None}
        have_homes = bool(cluster.owners(id) or here.retained_data.of(id))
        others = {node: cluster.room(node) for node in (*cluster.alive, *cluster.away()) if node not in rooms}
        client_node = "" if command.operator else here.node
        return Hosts(rooms, cluster.display_name, cluster.away(), client_node, have_homes, others)

    def _spec(self, command: Command, deployment: Deployment | None = None) -> Spec:
        spec = parse_spec(command, deployment)
        nodes = len(self._node.cluster.alive)
        if any(service.mode is Mode.GLOBAL for service in spec.services) and nodes > MEMBERS_MAX:
            message = f"cannot deploy a global service to {nodes} nodes: a deployment can span at most {MEMBERS_MAX}"
            raise CommandError(
                ErrorCode.REFUSED, message, "use a replicated service, or constraints that match fewer nodes"
            )
        for network in spec.networks:
            if network.external_name and not network.key and not command.has_flag("dry_run"):
                message = f"invalid spec: missing the key of the shared network {network.external_name!r}"
                hint = f"use 'gary deploy', or get the key from /v1/deployments/{network.external_name}/network"
                raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        for file in (file for service in spec.services for file in service.files):
            if file.payload is None and not file.external:
                message = f"invalid spec: missing the value of the {file.kind} {file.name!r}"
                raise CommandError(
                    ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which adds the value to the spec"
                )
        return specs.within(spec, self._node.upgrade.settled)

    def scale(self, command: Command, deployment: Deployment) -> None:
        counts = command.arguments.get("services")
        if not isinstance(counts, dict) or not counts or not all(isinstance(service, str) for service in counts):
            raise CommandError(ErrorCode.BAD_REQUEST, "no services to scale were given", "specify SERVICE=N")
        assert deployment.state.spec is not None
        try:
            spec = specs.scaled(deployment.state.spec, counts)
        except SpecError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary status' lists the services") from error
        self._write(deployment, spec, command, MountPlan())

    def restart(self, command: Command, deployment: Deployment) -> None:
        """Replace the containers of one service, or of all services except finished jobs, like a rolling update."""
        state = deployment.state
        assert state.spec is not None
        finished = {service_of(promise.slot) for promise in state.promises if _has_completed(state, promise)}
        names = {command.text("service")} if command.arguments.get("service") else state.services.keys() - finished
        if unknown := names - state.services.keys():
            message = f"no such service {min(unknown)!r} in {state.name}"
            raise CommandError(ErrorCode.NOT_FOUND, message, f"available services: {listed(list(state.services))}")
        if not names:
            hint = f"to run a finished job again, name it: {shell_command('gary restart {}/SERVICE', state.name)}"
            raise CommandError(ErrorCode.CONFLICT, f"cannot restart {state.name}: it has no running services", hint)
        with _refusing_bad_specs():
            spec = specs.restarted(
                state.spec, with_restart_dependents(state.spec, names), self._node.random_hex(MARK_SIZE_BYTES)
            )
            specs.encode(spec)
        self.change(deployment, spec, command, {})

    def remove(self, command: Command, deployment: Deployment) -> None:
        check_not_expelled(self._node)
        name, state = deployment.name, deployment.state
        present = len(status_json.attached_containers(state, deployment.view()))
        if present:
            containers = f"{present} container{'s' if present > 1 else ''}"
            message = f"cannot remove network {name!r}: it is in use by {containers}"
            raise CommandError(
                ErrorCode.REFUSED,
                message,
                "first remove the applications that use the network, or deploy them without it",
            )
        now, draft = self._node.clock.now, deployment.document.draft()
        for instance in sorted(state.instances):
            draft.remove(instance)
        command.responder.has_acted = True
        deployment.write(draft, now, lambda at: command.responder.end({"removed": name}))
        deployment.evaluate(now)

    def network(self, command: Command, deployment: Deployment) -> None:
        """Reply with the key that a spec needs to join this shared network, and the services already on it.

        Any operator of the network may attach applications to it.
        """
        state = deployment.state
        if not state.is_network or state.effective is None:
            message = f"{deployment.name!r} is an application, not a network"
            raise CommandError(ErrorCode.CONFLICT, message, "'gary network ls' lists the networks")
        services = networks.shared_services(state, deployment.view())
        answer = {"name": deployment.name, "key": state.effective.instance, "services": services}
        command.responder.end({**answer, "has_proxy": state.has_proxy})

    # Writing a new generation. It is sent to other nodes only after it is on disk.

    def _create(self, id: DeploymentId, spec: Spec, command: Command, seeding: MountPlan) -> None:
        """Create a new deployment, with this node as its first member."""
        here, now = self._node, self._node.clock.now
        self._check_downgrade_possible(spec, formats.FIRST, command)
        planned = _planned(spec.name, id, None, spec)
        planned["without_network"] = self._hosts_without_network(spec)
        planned["warnings"] = self._warnings(spec, None, command, seeding)
        planned["notes"] += self._notes_on_unreachable_data(id)
        _add_mount_notes(seeding, planned)
        self._plan_replication(State(), spec, command, planned, seeding)
        if command.has_flag("dry_run"):
            DiskEstimate(here, None, planned, partial(self._end, spec, command)).begin(spec)
            return
        check_not_expelled(self._node)
        if here.advertising.is_leaving:
            raise CommandError(
                ErrorCode.REFUSED, "cannot deploy: this node is leaving the cluster", "deploy through another node"
            )
        operator = parse_credential(command) if command.arguments.get("operator") else None
        document = self._first_document(id, spec, operator, seeding, self._cause(command))
        change = document.replica.heads()[0]
        deployment = here.adopt(id, document)
        deployment.replication.save(now)
        here.events.tell("deploy", f"generation 1 was deployed by {here.settings.name}", deployment=spec.name)
        self._answer_when_durable(deployment, change, planned, command, spec)
        deployment.evaluate(now)

    def _plan_replication(self, state: State, spec: Spec, command: Command, planned: Json, seeding: MountPlan) -> None:
        """Add to ``planned`` what a deploy means for the application's data. Raises ``CommandError``.

        A restore is never refused, because it may have to run on the only host that is left.
        """
        if command.operation not in ("deploy", "rollback"):
            return
        cluster, old = self._node.cluster, state.spec
        deploy_replication.check_separate_homes(state, spec)
        bound = check_data_stays_reachable(self._node, state, spec, planned)
        deploy_replication.check_exclusions(old, spec)
        rooms = deploy_replication.participants(map(cluster.profile, sorted(cluster.alive)))
        deploy_replication.check_failover_possible(old, spec, rooms)
        planned["notes"] += deploy_replication.replication_notes(old, spec)
        planned["warnings"] += deploy_replication.replication_warnings(spec)
        waiting = {*seeding.waiting, *bound}
        planned["host_loss"] = deploy_replication.host_loss(spec, rooms, waiting)
        planned["address_changes"] = deploy_warnings.changing_addresses(spec, rooms, waiting)

    def _hosts_without_network(self, spec: Spec) -> list[str]:
        """Return the names of the hosts without private networks, if the services of ``spec`` need such a network.

        All live hosts are considered, because the replicas have not been placed yet.
        """
        return networks.hosts_without(spec.services, self._node.cluster.alive, self._node.cluster)

    def _warnings(self, spec: Spec, state: State | None, command: Command, seeding: MountPlan) -> list[str]:
        """Return warnings about replicas that will not fit, cannot update start-first, or cannot fail over.

        The resources that the deployment already uses, according to ``state``, count as free.
        """
        cluster, rooms = self._node.cluster, []
        for node in sorted(cluster.alive):
            if (profile := cluster.profile(node)) is not None:
                kept = () if state is None else map(state.promised, state.promises_of(node))
                rooms.append(deploy_warnings.max_free_capacity(profile, filter(None, kept)))
        warnings = deploy_warnings.capacity_warnings(spec, rooms) if len(rooms) == len(cluster.alive) else []
        if command.operation not in ("scale", "stop", "start"):
            warnings += updates.warnings(None if state is None else state.spec, spec)
        if command.operation == "deploy":
            warnings += deploy_warnings.failover_warnings(spec, rooms, seeding.waiting)
        return warnings

    def _first_document(
        self, id: DeploymentId, spec: Spec, operator: Credential | None, seeding: MountPlan, cause: Cause
    ) -> Document:
        """Create the document of a new deployment, with its first spec and this node as the only member.

        ``operator``, if given, is granted access to the deployment.
        """
        here = self._node
        document = here.blank_document()
        draft = document.draft()
        for instance in here.tombstones.instances(id):
            draft.remove(instance, is_second_hand=True)
        generation = Generation(here.random_hex(INSTANCE_SIZE_BYTES), next_clock(here.clock.wall_s(), 0), here.node)
        if (format := min(here.upgrade.settled, formats.AUTOMATIC)) > formats.FIRST:
            draft.raise_format(format)
        add_generation(draft, State(format=format), here.cluster.view(State()), generation, spec, cause)
        _record_home_nodes(seeding, draft)
        if operator is not None:
            draft.grant(generation.instance, operator.key, operator.watchword)
        draft.stay(here.node)
        document.commit(draft)
        return document

    def _notes_on_unreachable_data(self, id: DeploymentId) -> list[str]:
        here = self._node
        away = sorted(
            here.cluster.display_name(node) for node in here.cluster.owners(id) if node not in here.cluster.alive
        )
        if not away:
            return []
        return [
            (
                f"data of an earlier deployment with this name is on {listed(away)} (unreachable); the replicas that "
                "own that data will wait"
            )
        ]

    def _cause(self, command: Command) -> Cause:
        here, key = self._node, command.operator
        if not key and command.arguments.get("operator"):
            with contextlib.suppress(CommandError):  # An update does not need the credential, so it may be invalid.
                key = parse_credential(command).key
        host = here.cluster.display_name(command.asker or here.node)
        return Cause(command.operation, host, int(here.clock.wall_s()), key.hex())

    def change(self, deployment: Deployment, spec: Spec, command: Command, plan: Json) -> None:
        """Save a ``spec`` that was derived from the deployment's own. ``plan`` is added to the answer."""
        if deployment.pending_deploy is not None:
            name, verb = deployment.name, "roll back" if command.operation == "rollback" else command.operation
            message = f"cannot {verb} {name}: that would discard a deploy that is waiting for nodes to be upgraded"
            hint = f"'{shell_command('gary status {}', name)}' lists the nodes to upgrade"
            raise CommandError(ErrorCode.CONFLICT, message, hint)
        self._write(deployment, spec, command, MountPlan(), plan)

    def _write(
        self, deployment: Deployment, spec: Spec, command: Command, seeding: MountPlan, plan: Json | None = None
    ) -> None:
        """Save ``spec`` as the deployment's next generation (version), unless nothing changed or this is a dry run."""
        here, state, now, responder = self._node, deployment.state, self._node.clock.now, command.responder
        assert state.spec is not None
        assert state.effective is not None
        # Deploying an unchanged spec retries the replicas that are failing or have failed permanently.
        spec = without_used_directories(state, spec)
        is_new = _differs(state.spec, spec) or state.is_failing
        number = state.number(state.effective) + is_new
        planned = {**_planned(spec.name, deployment.id, state.spec, spec), "generation": number, **(plan or {})}
        planned["without_network"] = self._hosts_without_network(spec)
        planned["warnings"] = [*planned.get("warnings", ()), *self._warnings(spec, state, command, seeding)]
        planned["replicas_before"] = {service.name: service.replicas for service in state.spec.services}
        _add_mount_notes(seeding, planned)
        self._check_downgrade_possible(spec, state.format, command)
        self._plan_replication(state, spec, command, planned, seeding)
        end = partial(self._end, spec, command)
        if command.has_flag("dry_run"):
            DiskEstimate(here, deployment, planned, end).begin(spec)
            return
        # A repeated command finds its own earlier change in memory, even if the disk has refused it.
        may_be_unsaved = state.effective.author == here.node and deployment.replication.unwritten
        if not (is_new or may_be_unsaved):
            end(planned)
            return
        if not is_new:
            self._answer_when_durable(deployment, deployment.document.replica.heads()[0], planned, command, spec)
            return
        check_not_expelled(self._node)
        generation = Generation(state.effective.instance, next_clock(here.clock.wall_s(), state.clock), here.node)
        unable = deployment.unable_to_read(specs.needed_format(spec))
        if unable:
            names = sorted(map(here.cluster.display_name, unable))
            if seeding.homes:
                message = (
                    f"cannot pin {listed(sorted(seeding.homes))} to the hosts that have their data: Gary is too "
                    f"old on {listed(names)}"
                )
                raise CommandError(ErrorCode.REFUSED, message, "upgrade Gary on those nodes, and deploy again")
            answer = {**planned, "waits_for": names, "needs": list(specs.needs(spec, state.format))}
            responder.has_acted = True
            deployment.defer(PendingDeploy(generation, spec), lambda at: end(answer))
            return
        draft = deployment.document.draft()
        add_generation(draft, state, deployment.view(), generation, spec, self._cause(command))
        _record_home_nodes(seeding, draft)
        if command.operation == restored_specs.RESTORE:
            restored_specs.release_lost_slots(draft, state, deployment.view(), spec, here.node)
        change = deployment.write(draft, now)
        here.events.tell("deploy", f"generation {number} was deployed by {here.settings.name}", deployment=spec.name)
        self._answer_when_durable(
            deployment, change, {**planned, "stamp": status_json.stamp(generation)}, command, spec
        )
        deployment.evaluate(now)

    def _check_downgrade_possible(self, spec: Spec, format: int, command: Command) -> None:
        """Raise ``CommandError`` if ``spec`` would prevent a downgrade of Gary, unless ``--no-way-back`` was given."""
        usable = max(format, self._node.upgrade.settled)
        if specs.needed_format(spec) <= usable or command.has_flag("no_way_back"):
            return
        entries, older = ", ".join(specs.needs(spec, usable)), formats.last_version_without(usable + 1)
        message = f"cannot use {entries}: not supported by Gary {older}, and the upgrade is not finished"
        hint = "upgrade all nodes and run 'gary upgrade --finish', after which no node can be downgraded; "
        hint += f"or add --no-way-back, after which the nodes that hold {spec.name} cannot be downgraded"
        raise CommandError(ErrorCode.REFUSED, message, hint)

    def _end(self, spec: Spec, command: Command, answer: Json) -> None:
        if command.operation == "deploy":
            add_host_warnings(self._node, spec, answer, command.responder.end)
        else:
            command.responder.end(answer)

    def _answer_when_durable(
        self, deployment: Deployment, change: bytes, answer: Json, command: Command, spec: Spec
    ) -> None:
        """Send ``answer`` once enough live members have saved ``change`` to disk, or fail with a timeout error."""
        here, responder = self._node, command.responder
        responder.has_acted = True

        def enough() -> int:
            return max(1, resilience(deployment.state, deployment.view()))

        def late(now: float) -> None:
            deployment.replication.cancel_wait(durable)
            message = f"the change is not saved on {enough()} nodes yet; this node keeps trying"
            hint = f"'{shell_command('gary status {}', deployment.name)}' shows what is missing"
            if deployment.replication.failure:
                message = f"this node cannot write to its disk: {deployment.replication.failure}"
                hint = "free up disk space; the agent retries automatically"
            responder.fail(CommandError(ErrorCode.TIMEOUT, "\n".join([message, *answer["warnings"]]), hint))

        def durable(nodes: tuple[NodeId, ...]) -> None:
            here.clock.forget(deadline)
            self._end(spec, command, {**answer, "durable_on": sorted(map(here.cluster.display_name, nodes))})

        deadline = here.clock.after(DURABLE_WAIT_S, late)
        deployment.replication.when_durable(change, enough, durable)


def parse_spec(command: Command, deployment: Deployment | None = None) -> Spec:
    """Parse the spec in the command's arguments.

    Raises ``CommandError`` if the spec is invalid, or if ``deployment`` is given and has a different name.
    """
    try:
        spec = specs.from_json(command.arguments.get("spec"))
    except SpecError as error:
        message = f"invalid spec: {error}"
        raise CommandError(
            ErrorCode.BAD_REQUEST, message, "use 'gary deploy', which validates the Compose file"
        ) from error
    if deployment is not None and spec.name != deployment.name:
        message = f"invalid spec: it is named {spec.name!r}, but the command is for deployment {deployment.name!r}"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    return spec


def check_name_available(deployment: Deployment, spec: Spec, command: Command) -> None:
    """Raise ``CommandError`` if the name of ``spec`` is taken by a shared network or an unrelated application.

    An application is unrelated if it has no service name in common with ``spec``. ``--replace`` overrides that.
    """
    old = deployment.state.spec
    assert old is not None
    if old.is_network or spec.is_network:
        what = "a shared network" if old.is_network else "an application"
        message = f"the name {spec.name!r} is taken by {what}"
        hint = "choose another name; 'gary ps' and 'gary network ls' list the names in use"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)
    shared = {service.name for service in old.services} & {service.name for service in spec.services}
    if not shared and not command.has_flag("replace"):
        running = ", ".join(service.name for service in old.services)
        message = f"the name {spec.name!r} is taken by another application (its services: {running})"
        hint = "choose another name with --name; or add --replace, which stops and removes those services"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)


def _paths_to_judge(state: State, spec: Spec) -> list[Mount]:
    if not any(map(mentions_replication, spec.services)):
        return []
    from gary.core.commands.mounts.coverage import paths_to_judge

    return paths_to_judge(state, spec)


def _check_contents_included(mounts: Sequence[Mount], command: Command) -> None:
    """Raise ``CommandError`` if a bind mount has content on the user's machine that the deploy does not include."""
    for mount in mounts:
        if mount.payload is None and mount.imprint.startswith((FILE, TREE)) and not command.has_flag("dry_run"):
            message = f"invalid spec: missing the contents of the bind mount {shown_path(mount.beside)}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "run 'gary deploy' again to upload the contents")


def _differs(old: Spec, new: Spec) -> bool:
    """Whether ``new`` differs enough from ``old`` to need a new generation of the deployment.

    In ``new_directories``, a removed entry does not count as a change, but a new permission to create a directory does.
    Dropping a finished restore does not count either.
    """
    allowed = {directory for directory in new.new_directories if directory.may_create}
    kept = replace(new, new_directories=old.new_directories, restore=new.restore or old.restore)
    return kept != old or not allowed.issubset(old.new_directories)


def _add_mount_notes(seeding: MountPlan, planned: Json) -> None:
    planned["notes"] += seeding.notes
    planned["warnings"] += seeding.warnings
    if seeding.needless:
        planned["seeds_needless"] = seeding.needless
    if seeding.host_paths:
        planned["host_paths"] = seeding.host_paths


def _record_home_nodes(seeding: MountPlan, draft: Draft) -> None:
    for slot, node in sorted(seeding.homes.items()):
        draft.move(Move(slot, GUESSED_TURN, node))


def _has_completed(state: State, promise: Promise) -> bool:
    is_done = promise.reason_code is ReasonCode.COMPLETED and state.is_current(promise)
    return is_done or state.has_completed(promise.slot, promise.node)


@contextlib.contextmanager
def _refusing_bad_specs(added: str = "the restart label") -> Iterator[None]:
    """Turn a ``SpecError`` into a ``CommandError``, for a spec that exceeds a size limit once ``added`` is added."""
    try:
        yield
    except SpecError as error:
        message = f"the spec is invalid after adding {added}: {error}"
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
        "notes": unshared_data_notes(old, new) + deploy_notes(old, new),
        "durable_on": [],
    }
