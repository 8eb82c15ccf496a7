"""Handles ``gary ps``, ``status``, ``promises`` and ``endpoints``, and builds this node's status report for peers."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from gary import formats
from gary import spec as specs
from gary.core.commands import content, networks, previous_logs, status_json
from gary.core.commands.backup_json import backup_status
from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.move_json import move_row
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.problem_json import problem_rows
from gary.core.commands.rebalance import violation_rows
from gary.core.commands.replica_addresses import all_replicas, local_replicas
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.survey import Survey, survey, survey_all, survey_for
from gary.core.commands.scatter_gather import OnAnswers, gather
from gary.core.commands.schedule_json import schedules
from gary.core.commands.volume_names import sizes_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import current_assignments, live_members
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, is_one_off, service_of


class StatusCommands:
    """Handles the status commands of users, and the ``report`` requests that a deployment's members send each other."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup) -> None:
        self._node = here
        self._lookup = lookup

    # All deployments

    def ps(self, command: Command) -> None:
        """Reply with a summary of each deployment on this node, and only the IDs and nodes of other deployments."""
        survey_all(self._node, lambda surveys: command.responder.end(self._listing(surveys)))

    def _listing(self, surveys: Mapping[Deployment, Sequence[Survey]]) -> Json:
        here = self._node
        held = (deployment for deployment in here.deployments.values() if deployment.state.effective is not None)
        own = [self._summarise(deployment, surveys.get(deployment, ())) for deployment in held]
        elsewhere = self._lookup.locate_others()
        unanswered = [place["deployment"] for place in elsewhere if not place["holders"] and not place["removed"]]
        return {
            "deployments": sorted(own, key=lambda summary: str(summary["name"])),
            "elsewhere": [place for place in elsewhere if place["holders"]],
            "unanswered": unanswered,
        }

    def summary(self, command: Command, deployment: Deployment) -> None:
        def answer(surveys: Sequence[Survey]) -> None:
            command.responder.end(self._summarise(deployment, surveys))

        survey_for(self._node, command, deployment, answer)

    def _summarise(self, deployment: Deployment, surveys: Sequence[Survey]) -> Json:
        row = status_json.summary(deployment.state, deployment.view(), deployment.id, self._node.cluster.display_name)
        row |= self._verdict(row["state"], deployment, surveys)
        return row | GroupJson(self._node, deployment).summary(surveys) if surveys else row

    def _verdict(self, condition: str, deployment: Deployment, surveys: Sequence[Survey]) -> Json:
        """Return the overall state with its causes. ``condition`` is the state according to the document alone."""
        condition = _with_replication(condition, deployment, surveys)
        if condition == "whole" and not deployment.replication.is_synced and not deployment.state.is_shared_resource:
            condition = "converging"  # The document may be outdated.
        found = problem_rows(self._node, deployment, surveys)
        return {"state": "degraded" if found else condition, "converged": condition == "whole", "problems": found}

    # One deployment

    def status(self, command: Command, deployment: Deployment) -> None:
        def answer(reports: Mapping[NodeId, Json], surveys: Sequence[Survey]) -> None:
            state = deployment.state
            if state.effective is None:
                command.responder.fail(
                    CommandError(ErrorCode.NOT_FOUND, "the deployment was removed while its status was being collected")
                )
                return
            view, names = deployment.view(), self._node.cluster.display_name
            status = status_json.status(state, view, deployment.id, names, reports, is_brief=command.has_flag("brief"))
            networked = networks.nodes_with_networked_containers(state, view)
            command.responder.end(
                {
                    **status,
                    **self._verdict(status["state"], deployment, surveys),
                    "images": content.images(state, view, names, reports),
                    "moves": [move_row(state, view, names, move) for move in state.data_moves.unanswered],
                    "schedules": schedules(state, view, names, self._node.clock.wall_s()),
                    **backup_status(state, self._node.clock.wall_s(), names),
                    **({"replication": GroupJson(self._node, deployment).groups(surveys)} if surveys else {}),
                    "large_files": content.large_files(state, view, names, reports),
                    "networks": networks.overview(state, self._node.networks.shared(state)),
                    "without_network": networks.hosts_without(state.services.values(), networked, self._node.cluster),
                    "one_offs": [
                        {"name": name, "node": names(node)}
                        for node in sorted(reports, key=names)
                        for name in reports[node].get("one_offs", ())
                    ],
                    "violations": violation_rows(self._node, deployment),
                    "upgrade_has_ended": self._node.upgrade.settled >= formats.READS,
                }
            )

        def add_surveys(reports: Mapping[NodeId, Json]) -> None:
            survey(self._node, deployment, lambda surveys: answer(reports, surveys))

        self._with_reports(deployment, add_surveys, sizes=True, is_brief=command.has_flag("brief"))

    def promises(self, command: Command, deployment: Deployment) -> None:
        def answer(reports: Mapping[NodeId, Json]) -> None:
            state = deployment.state
            command.responder.end(status_json.promises(state, self._node.cluster.display_name, reports, state.holders))

        self._with_reports(deployment, answer)

    def endpoints(self, command: Command, deployment: Deployment) -> None:
        def answer(reports: Mapping[NodeId, Json]) -> None:
            state, view = deployment.state, deployment.view()
            ports = status_json.endpoints(state, view, self._node.cluster.display_name, reports)
            names = self._node.cluster.display_name
            running = (node for node in live_members(state, view) if state.promises_of(node))
            replicas = {
                "name": deployment.name,
                "replicas": all_replicas(reports, names),
                "unreported": sorted(names(node) for node in running if "replicas" not in reports.get(node, {})),
            }
            command.responder.end({**ports, "names": networks.names(state, view), **replicas})

        self._with_reports(deployment, answer, replicas=True)

    # Reports

    def report(self, command: Command, deployment: Deployment) -> None:
        def answer(sizes: Mapping[str, int]) -> None:
            flags = {"is_brief": command.has_flag("brief"), "replicas": command.has_flag("replicas")}
            command.responder.end(self._own_report(deployment, sizes, **flags))

        self._with_sizes(deployment, answer, are_wanted=command.has_flag("sizes"))

    def _with_sizes(
        self, deployment: Deployment, done: Callable[[Mapping[str, int]], None], *, are_wanted: bool
    ) -> None:
        """Call ``done`` with the sizes of this host's volumes.

        The sizes are empty if they are not wanted, or if the deployment has no data on this host.
        """
        if are_wanted and deployment.state.data_at(self._node.node):
            self._node.volumes.sizes(done)
        else:
            done({})

    def _with_reports(
        self,
        deployment: Deployment,
        done: OnAnswers,
        *,
        sizes: bool = False,
        is_brief: bool = True,
        replicas: bool = False,
    ) -> None:
        """Call ``done`` with the status reports of this node and of all live members that reply in time."""
        here = self._node
        members = live_members(deployment.state, deployment.view())
        others = [node for node in members if node != here.node]

        def ask(own_sizes: Mapping[str, int]) -> None:
            own = {here.node: self._own_report(deployment, own_sizes, is_brief=is_brief, replicas=replicas)}
            gather(
                here,
                others,
                "report",
                {"deployment": deployment.id, "sizes": sizes, "brief": is_brief, "replicas": replicas},
                lambda answers: done(
                    {**own, **{node: status_json.validate_report(reply) for node, reply in answers.items()}}
                ),
            )

        self._with_sizes(deployment, ask, are_wanted=sizes)

    def _own_report(self, deployment: Deployment, sizes: Mapping[str, int], *, is_brief: bool, replicas: bool) -> Json:
        here, state = self._node, deployment.state
        view = deployment.view()
        situation = current_assignments(state, view)
        declined = deployment.recruitment.missing_report(
            status_json.limit_unassigned(situation) if is_brief else situation
        )
        trouble = [f"cannot write to disk: {deployment.replication.failure}"] if deployment.replication.failure else []
        used = {here.engines.runtime_for(service) for service in state.services.values()}
        trouble += [status_json.engine_down_message(runtime) for runtime in here.engines.away() if runtime in used]
        address = here.swim.address.rpartition(":")[0]
        present = (*here.engines.containers(deployment.id), *here.engines.living(deployment.id))
        containers = [container for container in present if not is_one_off(container.labels.slot)]
        report = status_json.report(
            state,
            view,
            containers,
            deployment.slot_supervisor.restart_states,
            declined,
            address,
            "; ".join(trouble),
            self._waiting(deployment),
            sizes_of(deployment, here.node, sizes),
        )
        report["reasons"] |= here.supply.progress(deployment.id)
        if restoring := here.backups.progress(deployment.id):
            report["restoring"] = restoring
        if one_offs := sorted(service_of(c.labels.slot) for c in present if is_one_off(c.labels.slot)):
            report["one_offs"] = one_offs
        if replicas:
            report["replicas"] = local_replicas(here, deployment)
        report["failures"] = previous_logs.unresolved(here, deployment)
        is_held = deployment.id in here.deployments
        return {**report, **content.report(here.supply.content_of(deployment.id))} if is_held else report

    def _waiting(self, deployment: Deployment) -> Json | None:
        waiting = deployment.pending_deploy
        if waiting is None:
            return None
        unable = deployment.unable_to_read(specs.needed_format(waiting.spec))
        needs = specs.needs(waiting.spec, deployment.state.format)
        return {"nodes": sorted(map(self._node.cluster.display_name, unable)), "needs": list(needs)}


def _with_replication(condition: str, deployment: Deployment, surveys: Sequence[Survey]) -> str:
    """Return the deployment's overall state. It is not whole while a service's data is damaged or not replicated."""
    if condition == "whole" and any(each.home is not None and each.home.damage for each in surveys):
        return "degraded"
    pending = [
        each.reports.get(promise.node)
        for each in surveys
        if each.spec is not None and not each.is_active
        for promise in deployment.state.active_promises.get(each.name, ())
    ]
    if condition != "whole" or not pending:
        return condition
    return "degraded" if any(report and report.errors for report in pending) else "converging"
