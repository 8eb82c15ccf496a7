"""Finds the deployment that a command refers to, or the other nodes that store it if this node does not."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.containers.removal import Removal
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError, ErrorCode
from gary.identity import PSEUDONYM_MARK, DeploymentId, NodeId, service_of

ADVERTISEMENT_WAIT_S = 5.0
"""How long a command waits for newly started nodes to advertise their deployments."""


class DeploymentLookup:
    """Finds deployments by name, by ID, or by the pseudonym that hides a name from relaying nodes."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def id_of(self, app: str) -> DeploymentId:
        return self._node.enrolment.id_of(app)

    def deployment(self, app: str) -> Deployment:
        """Return the deployment named ``app``. Raises ``CommandError`` if this node does not store it."""
        id = self._node.enrolment.id_of(app)
        found = self.held(id)
        if found is None and id not in self._node.deployments:
            raise self.elsewhere(app, id)
        if found is None:
            raise no_such_deployment(app)
        return found

    def to_deploy(self, name: str) -> Deployment | None:
        """Return the deployment that a deploy of ``name`` would update, or None if the deploy would create it.

        Raises ``CommandError`` if the deployment is being removed, or if only other nodes store it.
        """
        id = self.id_of(name)
        deployment = self._node.deployments.get(id)
        if deployment is not None and deployment.state.is_removed:
            message = f"cannot deploy {name!r}: it is being removed and its containers are still stopping"
            raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment", {"removed": True})
        if deployment is None and (elsewhere := self.elsewhere(name, id)).code is not ErrorCode.NOT_FOUND:
            raise elsewhere
        return deployment

    def may_be_held(self, id: DeploymentId) -> bool:
        """Whether a live node might store the deployment without this node knowing yet.

        That is possible when either node has just started, until the other node's advertisement arrives.
        """
        cluster = self._node.cluster
        others = self._others(id)
        if id in self._node.deployments or any(node in cluster.alive for node in others):
            return False
        is_starting = cluster.is_expecting_others(self._node.clock.now, ADVERTISEMENT_WAIT_S)
        return is_starting or any(cluster.profile(node) is None for node in cluster.alive)

    def held(self, id: DeploymentId) -> Deployment | None:
        """Return the deployment with this ID, or None if this node does not store it or it was removed."""
        found = self._node.deployments.get(id)
        return None if found is None or found.state.is_removed or found.state.spec is None else found

    def holders(self, command: Command) -> None:
        """Reply with the nodes that store a deployment: this node (``here``), other nodes (``holders``), or none.

        Raises ``CommandError`` if all nodes that store it are down. Otherwise the operator would deploy it again here,
        and reveal the spec to a node that is not a member. For a removed deployment, the reply includes the progress of
        the removal.
        """
        app = command.text("app")
        id = self._node.enrolment.id_of(app)
        if (deployment := self._node.deployments.get(id)) is not None:
            progress = {"removal": _progress(deployment.removal())} if deployment.state.is_removed else {}
            command.responder.end({"deployment": id, "here": True, "holders": [], **progress})
            return
        elsewhere = self.elsewhere(app, id)
        match elsewhere.code:
            case ErrorCode.ELSEWHERE:
                command.responder.end({"here": False, **elsewhere.details})
            case ErrorCode.NOT_FOUND:
                command.responder.end({"deployment": id, "here": False, "holders": []})
            case _:
                raise elsewhere

    def elsewhere(self, app: str, id: DeploymentId) -> CommandError:
        """Return the error for a deployment that is not on this node. It lists the nodes to ask, or says why there are
        none.
        """
        here = self._node
        others = self._others(id)
        alive = [node for node in others if node in here.cluster.alive]
        if not others or (not alive and here.tombstones.instances(id)):
            return no_such_deployment(app)
        if not alive:
            names = ", ".join(here.cluster.display_name(node) for node in others)
            message = f"{_named(app)} is stored only on unreachable nodes: {names}"
            hint = (
                "bring one of these nodes back online; if all are permanently lost, run 'gary expel NODE' for "
                "each to free the name"
            )
            return CommandError(ErrorCode.UNAVAILABLE, message, hint)
        message = f"{_named(app)} is not stored on this node, but on {', '.join(map(here.cluster.display_name, alive))}"
        hint = (
            "the 'gary' CLI forwards commands automatically; other clients must send the command to one of those "
            "nodes in an encrypted envelope, relayed by this node"
        )
        return CommandError(ErrorCode.ELSEWHERE, message, hint, self.locate(id))

    def locate(self, id: DeploymentId) -> Json:
        """Return the live nodes that advertise the deployment, in the format of ``command_recipients``.

        ``removed`` is true if this node knows that the deployment was removed. Those nodes may not know it yet.
        """
        holders = command_recipients(self._node, self._others(id))
        return {"deployment": id, "holders": holders, "removed": id in self._node.tombstones}

    def locate_others(self) -> list[Json]:
        """Locate each deployment that only other nodes store."""
        return [self.locate(id) for id in self._node.swim.directory.names() if id not in self._node.deployments]

    def _others(self, id: DeploymentId) -> list[NodeId]:
        return [node for node in self._node.cluster.responsible(id) if node != self._node.node]


def command_recipients(here: CommandedNode, nodes: Iterable[NodeId]) -> list[Json]:
    """Return the live ``nodes``, each with the public key and boot epoch needed to encrypt a command to it.

    Nodes with a newer Gary come first, since they may support more operations, and then those without a fault.
    Otherwise the order is random.
    """
    alive = [node for node in nodes if node in here.cluster.alive]
    here.rng.shuffle(alive)
    alive.sort(key=lambda node: (-here.cluster.reads(node), node in here.cluster.faults))
    known = [(node, profile) for node in alive if (profile := here.cluster.profile(node)) is not None]
    return [
        {
            "node": node,
            "key": profile.key.hex(),
            "epoch": here.cluster.alive[node],
            "name": profile.name,
            "reads": profile.reads,
        }
        for node, profile in known
    ]


def _progress(removal: Removal) -> list[Json]:
    """Return the services of a removed deployment that still have containers, each with the dependents it waits for."""
    services = sorted({service_of(promise.slot) for promise in removal.remaining})
    return [{"service": service, "waits_for": removal.awaited(service)} for service in services]


def no_such_deployment(app: str) -> CommandError:
    called = "" if app.startswith(PSEUDONYM_MARK) else f" {app!r}"
    return CommandError(ErrorCode.NOT_FOUND, f"no such deployment{called}", "'gary ps' lists the deployments")


def _named(app: str) -> str:
    return "the deployment" if app.startswith(PSEUDONYM_MARK) else f"deployment {app!r}"
