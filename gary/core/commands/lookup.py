"""Which deployment a command is about, and which other nodes hold it if this one does not."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.removal import Removal
from gary.errors import CommandError, ErrorCode
from gary.identity import PSEUDONYM_MARK, DeploymentId, NodeId, service_of

INTRODUCTIONS_S = 5.0
"""So long a node may take to say what it holds. What it says later comes too late."""


class DeploymentLookup:
    """Finds deployments by their names, pseudonyms or ids."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def id_of(self, app: str) -> DeploymentId:
        return self._node.enrolment.id_of(app)

    def deployment(self, app: str) -> Deployment:
        """The deployment called ``app``. Raises ``CommandError`` if this node does not hold it; see ``elsewhere``."""
        id = self._node.enrolment.id_of(app)
        found = self.held(id)
        if found is None and id not in self._node.deployments:
            raise self.elsewhere(app, id)
        if found is None:
            raise no_such(app)
        return found

    def to_deploy(self, name: str) -> Deployment | None:
        """What a deploy at this node would update; None: it is new. Raises ``CommandError`` if it can do neither."""
        id = self.id_of(name)
        deployment = self._node.deployments.get(id)
        if deployment is not None and deployment.state.is_removed:
            message = f"{name!r} is being removed and still stops its containers here"
            raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment")
        if deployment is None and (elsewhere := self.elsewhere(name, id)).code is not ErrorCode.NOT_FOUND:
            raise elsewhere
        return deployment

    def may_be_held(self, id: DeploymentId) -> bool:
        """Whether a live node may hold the deployment unknown to this one: one of the two has just started.

        Once a node has introduced itself it is known what it holds.
        """
        cluster = self._node.cluster
        others = self._others(id)
        if id in self._node.deployments or any(node in cluster.alive for node in others):
            return False
        is_starting = cluster.is_expecting_others(self._node.clock.now, INTRODUCTIONS_S)
        return is_starting or any(cluster.profile(node) is None for node in cluster.alive)

    def held(self, id: DeploymentId) -> Deployment | None:
        """The deployment with this id, if this node holds it and it was not removed."""
        found = self._node.deployments.get(id)
        return None if found is None or found.state.is_removed or found.state.spec is None else found

    def holders(self, command: Command) -> None:
        """Who holds the deployment: this node (``here``) or others (``holders``). If neither, nobody does.

        Raises ``CommandError`` if there are holders and none is alive. Otherwise the operator would deploy it here, and
        this node, which is no member, would see the spec. A holder of a removed deployment adds how far that has come.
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
        """The error for a deployment that is not held here. It names the nodes to ask, or says why there are none."""
        here = self._node
        others = self._others(id)
        alive = [node for node in others if node in here.cluster.alive]
        if not others or (not alive and here.tombstones.instances(id)):
            return no_such(app)
        if not alive:
            names = ", ".join(here.cluster.display_name(node) for node in others)
            message = f"{_named(app)} is held by {names} alone, and none of them is reachable"
            hint = "bring one of them back; if all are gone for good, 'gary expel NODE' for each one frees the name"
            return CommandError(ErrorCode.UNAVAILABLE, message, hint)
        message = (
            f"this node does not hold {_named(app)}: {', '.join(map(here.cluster.display_name, alive))} can answer"
        )
        hint = "'gary' asks them by itself; other programs send them what they ask in an envelope, by way of this node"
        return CommandError(ErrorCode.ELSEWHERE, message, hint, self.whereabouts(id))

    def whereabouts(self, id: DeploymentId) -> Json:
        """The live nodes that claim to hold the deployment; see ``addressees``.

        ``removed``: this node knows that the deployment was removed. They may not have heard of it.
        """
        holders = addressees(self._node, self._others(id))
        return {"deployment": id, "holders": holders, "removed": id in self._node.tombstones}

    def _others(self, id: DeploymentId) -> list[NodeId]:
        return [node for node in self._node.cluster.responsible(id) if node != self._node.node]


def addressees(here: CommandedNode, nodes: Iterable[NodeId]) -> list[Json]:
    """Those of ``nodes`` that are alive, each with what is needed to seal an order to it.

    Nodes with a later Gary come first, since they may know operations that others do not. Else the order is random.
    """
    alive = [node for node in nodes if node in here.cluster.alive]
    here.rng.shuffle(alive)
    alive.sort(key=here.cluster.reads, reverse=True)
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
    """The services that still have containers, each with the dependents that have to exit before it is stopped."""
    services = sorted({service_of(promise.slot) for promise in removal.remaining})
    return [{"service": service, "waits_for": removal.awaited(service)} for service in services]


def no_such(app: str) -> CommandError:
    called = "of that name" if app.startswith(PSEUDONYM_MARK) else repr(app)
    return CommandError(ErrorCode.NOT_FOUND, f"there is no deployment {called}", "'gary ps' lists what there is")


def _named(app: str) -> str:
    return "the deployment" if app.startswith(PSEUDONYM_MARK) else f"deployment {app!r}"
