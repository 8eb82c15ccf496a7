"""Find containers outside Gary that run one of this node's services on the same data. No IO.

A replica of Compose or Swarm says in its labels which service it is. Any other container with the service's image and
data may be a backup tool. It counts only if it also has the same command, and even then that is a guess (rule 14).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.model.identity import NodeId
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import Container, ContainerState
from gary.runtime.other_containers import SHARES_DATA, OtherWriter, is_instance
from gary.spec import Mount, MountType, Service
from gary.text.shell_commands import shell_command

FINDINGS_MAX = 10
_NAME_LENGTH_MAX = 100


def second_instances(
    state: State, node: NodeId, containers: Sequence[Container], others: Sequence[OtherWriter]
) -> set[DataFinding]:
    """Return a finding for each of ``others`` that is a second instance of one of the deployment's ``containers``."""
    found: dict[str, DataFinding] = {}
    for container in sorted(containers, key=lambda each: each.labels.slot):
        promise = state.promise(node, container.labels.slot)
        # A take-over creates its containers while those of Compose still run.
        if promise and promise.state is not PromiseState.WITHDRAWN and container.state is not ContainerState.CREATED:
            for finding in _instances_of(state, promise, container, others):
                found.setdefault(finding.name, finding)
    return set(sorted(found.values(), key=lambda each: (each.code, each.name))[:FINDINGS_MAX])


def _instances_of(
    state: State, promise: Promise, own: Container, others: Sequence[OtherWriter]
) -> Iterator[DataFinding]:
    service, slot = (
        state.service(promise.slot) if state.versions.is_current(promise) else state.versions.promised(promise),
        promise.slot,
    )
    if service is None or state.exits.status_of(promise) is not None:
        return
    for other in others:
        if not is_instance(other, state.name, _with_anonymous(service, own, other)):
            continue
        name = other.name if len(other.name) <= _NAME_LENGTH_MAX else other.id
        stop = _stop_command(other, name)
        if other.service == service.name and (other.number or other.is_in_stack):
            cause = f"the container {name} is a second instance of {slot}, and writes to its data"
            yield DataFinding(
                promise.node, slot, ProblemCode.SECOND_INSTANCE, name, cause, f"on that host, run: {stop}"
            )
        elif other.command and other.command == own.command:
            cause = f"the container {name} has the same image, command and data"
            fix = f"if both may write at once, give it the label {SHARES_DATA}; otherwise run on that host: {stop}"
            yield DataFinding(promise.node, slot, ProblemCode.SECOND_INSTANCE_SUSPECTED, name, cause, fix)


def _with_anonymous(service: Service, own: Container, other: OtherWriter) -> Service:
    """Return ``service`` with the anonymous volumes that both containers have, as if the file had named them."""
    shared = (each for each in other.mounts if each.volume in own.anonymous_volumes)
    named = [Mount(MountType.VOLUME, each.volume, each.target, external_name=each.volume) for each in shared]
    return replace(service, mounts=(*service.mounts, *named)) if named else service


def _stop_command(other: OtherWriter, name: str) -> str:
    if other.is_in_stack:
        return shell_command("docker stack rm {}", other.project[:_NAME_LENGTH_MAX])
    stop = shell_command("docker stop {}", name)
    return f"{shell_command('docker update --restart no {}', name)} && {stop}" if other.starts_at_boot else stop
