"""Handles the cluster membership commands: version, nodes, join and leave."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from gary.core.commands import status_json
from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import NAMED_MAX, listed
from gary.core.commands.release_data import check_no_data_left_behind, release, slots_with_data_on
from gary.core.commands.scatter_gather import gather
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.placement import AvailableResources
from gary.core.deployments.state import Promise
from gary.core.node_profile import PROTOCOL, Amounts
from gary.core.rpc import Responder
from gary.core.trust import tokens
from gary.core.trust.tokens import BadToken, Token
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import JoinFailure, Member, Status

JOIN_WAIT_S = 15.0
LEAVE_WAIT_S = 120.0
POLL_S = 0.25
_REINVITE_HINT = "run 'gary invite' on a node of the cluster to create a new invitation"


class ClusterCommands:
    """Lists the cluster's nodes, and joins or leaves a cluster.

    ``join`` and ``leave`` are accepted only on this node's own API socket.
    """

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._joining: tuple[Responder, int] | None = None
        self._leaving: Responder | None = None

    # Listing nodes

    def version(self, command: Command) -> None:
        settings = self._node.settings
        node = {"node": self._node.node, "name": settings.name, "cluster": self._node.swim.cluster.hex()}
        own = {} if command.asker else {"settled": self._node.upgrade.settled}
        command.responder.end({"version": settings.version, "protocol": PROTOCOL, **node, **own})

    def nodes(self, command: Command) -> None:
        names = self._node.cluster.display_name
        members = sorted(self._node.swim.members(), key=lambda member: (names(member.node), member.node))
        expelled = [
            {"node": node, "name": statements[0].name, "status": "expelled"}
            for node, statements in self._node.standing.ledger.expulsions.items()
        ]
        command.responder.end({"nodes": [*(self._describe(member) for member in members), *expelled]})

    def _describe(self, member: Member) -> Json:
        here = self._node
        profile = here.cluster.profile(member.node)
        room = None if profile is None else profile.room
        used = Amounts() if profile is None else profile.used()
        advertisement = here.swim.advertisement(member.node)
        evidence = here.swim.evidence(member.node)
        missed_by = () if evidence is None else evidence.observers
        return {
            "node": member.node,
            "name": here.cluster.display_name(member.node),
            "address": member.address,
            "status": member.status.value,
            "missed_by": [here.cluster.display_name(node) for node in missed_by],
            "self": member.node == here.node,
            "accepting": room is not None and room.accepting,
            "labels": {} if room is None else dict(room.labels),
            "runtimes": [] if room is None else list(room.runtimes),
            "cpus": 0.0 if profile is None else profile.cpus,
            "memory_bytes": 0 if profile is None else profile.memory_bytes,
            "containers": used.containers,
            "containers_max": 0 if profile is None else profile.containers_max,
            "cpus_reserved": used.cpus,
            "memory_reserved_bytes": used.memory_bytes,
            "private_networks": profile is not None and profile.tunnel_port > 0,
            "host_ports": [] if room is None else [f"{port}/{protocol}" for port, protocol in sorted(room.ports)],
            "deployments": 0 if advertisement is None else len(advertisement.names),
            **_capabilities(room or AvailableResources(member.node)),
        }

    # Joining

    def join(self, command: Command) -> None:
        """Join a cluster with an invitation token, or without one if this node already has a certificate for it."""
        here, token = self._node, self._token(command)
        peer = command.text("peer") if command.arguments.get("peer") else ""
        if self._joining is not None:
            raise CommandError(
                ErrorCode.CONFLICT, "this agent is already joining a cluster", "wait for the current attempt to finish"
            )
        if not peer and token is None:
            raise CommandError(
                ErrorCode.BAD_REQUEST,
                "cannot join: no node address or invitation token was given",
                "see 'gary join --help'",
            )
        self._check_can_join(peer, token)
        if token is not None and self._is_already_member(token):
            command.responder.end({**self._membership(), "already": True})
            return
        addresses = (peer,) if peer else token.addresses if token is not None else ()
        deadline = here.clock.after(
            JOIN_WAIT_S, lambda now: self.join_failed(addresses[0], JoinFailure.TIMEOUT, "no response")
        )
        self._joining = (command.responder, deadline)
        if token is None:
            here.join(peer)
        else:
            here.trust.join_client.enter(token, addresses, self._on_admitted, self._on_rejected, self._on_unreachable)

    def _token(self, command: Command) -> Token | None:
        given = command.arguments.get("token")
        if not given:
            return None
        try:
            token = tokens.read(str(given))
        except BadToken as error:
            raise CommandError(
                ErrorCode.BAD_REQUEST, str(error), "run 'gary invite' on a node of the cluster to get a token"
            ) from error
        if token.issuer == self._node.node:
            hint = (
                "use the invitation on another host. If this is a clone of that host, stop the clone's agent and "
                "start it with an empty state directory; never empty the original's, which holds its identity and "
                "deployments"
            )
            raise CommandError(ErrorCode.REFUSED, "cannot join: this node issued the invitation itself", hint)
        return token

    def _check_can_join(self, peer: str, token: Token | None) -> None:
        here = self._node
        if token is not None and token.cluster == here.standing.ledger.cluster:
            return  # The node is rejoining its own cluster, whose root CA was rotated while it was down.
        if peer == here.swim.address:
            message, hint = _join_error(peer, JoinFailure.SELF, "")
            raise CommandError(ErrorCode.REFUSED, message, hint)
        is_peer = token is None and any(m.address == peer and m.status is not Status.LEFT for m in here.swim.members())
        # An unreachable peer may have a new address. Without a token, only a node of the same cluster accepts the join.
        seeks_peer = token is None and any(node not in here.cluster.alive for node in here.enrolment.peers)
        obstacle = None if is_peer or seeks_peer else here.join_error()
        if obstacle is not None:
            raise obstacle

    def _is_already_member(self, token: Token) -> bool:
        """Whether this node is already a full member of the token's cluster, so that joining would change nothing."""
        here = self._node
        if here.settings.vouches and not here.standing.vouches:
            return False  # The invitation may give this node the CA key.
        is_present = here.standing.is_certified and token.root_certificate == here.standing.ledger.present.certificate
        return is_present and token.issuer in here.cluster.alive and not here.is_expelled

    def _membership(self) -> Json:
        """Build the reply to a successful join. ``namesakes`` has the addresses of other live nodes with this name."""
        here, name = self._node, self._node.settings.name
        others = [
            member for member in here.swim.members() if member.node != here.node and member.node in here.cluster.alive
        ]
        namesakes = sorted(member.address for member in others if here.cluster.display_name(member.node) == name)
        taken = {"name": name, "namesakes": namesakes} if namesakes else {}
        return {"joined": True, "nodes": len(here.cluster.alive), **taken}

    def _on_admitted(self, address: str) -> None:
        """Join the gossip membership at ``address``, now that this node has received a certificate for the cluster."""
        self._node.join(address)

    def _on_rejected(self, reason: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            self._node.events.tell("invitation", f"the join request was rejected: {reason}")
            responder.fail(CommandError(ErrorCode.REFUSED, f"the join request was rejected: {reason}", _REINVITE_HINT))

    def _on_unreachable(self, reason: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            message = f"cannot reach the node that issued the invitation: {reason}"
            hint = "check that the agent on that node is running, then retry with the same invitation"
            responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))

    def joined(self) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            count = len(self._node.cluster.alive)
            self._node.events.tell("member", f"joined a cluster of {_count(count, 'node')}")
            responder.end(self._membership())

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            message, hint = _join_error(address, reason, detail)
            code = ErrorCode.REFUSED if reason is JoinFailure.SELF else ErrorCode.UNAVAILABLE
            responder.fail(CommandError(code, message, hint))

    def _end_join_attempt(self) -> Responder | None:
        """End the current join attempt, and return the responder of the waiting client, if any."""
        if self._joining is None:
            return None
        (responder, deadline), self._joining = self._joining, None
        self._node.clock.forget(deadline)
        return responder

    # Leaving

    def leave(self, command: Command) -> None:
        here = self._node
        if self._leaving is not None:
            raise CommandError(
                ErrorCode.CONFLICT, "this node is already leaving the cluster", "wait for the current attempt to finish"
            )
        if here.cluster.is_isolated and not here.is_expelled:
            known = len(here.swim.members()) > 1
            message = (
                "cannot leave: no other node is reachable to take over this node's replicas"
                if known
                else "cannot leave: this node is not in a cluster"
            )
            hint = "bring another node back online first, or just stop the agent, which leaves its containers running"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        if not here.is_expelled:
            self._release_data(command)
        timeout = command.arguments.get("timeout_s")
        until = here.clock.now + (float(timeout) if isinstance(timeout, int | float) else LEAVE_WAIT_S)
        self._leaving = command.responder
        here.drain(is_draining=True)
        if here.is_expelled:
            # The other nodes have already replaced this node's replicas, and accept no handover from it.
            here.events.tell("leave", "stopping this node's replicas")
            here.abandon()
        else:
            here.events.tell("leave", "moving this node's replicas to other nodes")
        self._watch_leaving(command.responder, until, "")

    def _release_data(self, command: Command) -> None:
        """Release the replicas whose data is on this node, so that they can start elsewhere.

        Without ``--abandon-data``, raise ``CommandError`` instead if there are any such replicas.
        """
        here = self._node
        if not command.has_flag("abandon_data"):
            check_no_data_left_behind(here.deployments.values(), here.node)
            return
        for deployment in here.deployments.values():
            draft = deployment.document.draft()
            for slot in slots_with_data_on(deployment, here.node):
                release(draft, deployment.state, slot)
                here.events.tell(
                    "leave", "the replica's data is left behind on this host", deployment=deployment.name, slot=slot
                )
            deployment.write(draft, here.clock.now)

    def cancel(self, responder: Responder) -> None:
        """Stop draining and stay in the cluster, if ``responder`` belongs to a cancelled leave command."""
        if self._leaving is responder:
            self._leaving = None
            self._node.drain(is_draining=False)

    def _watch_leaving(self, responder: Responder, until: float, last_message: str) -> None:
        """Poll until this node is drained, then leave the cluster. Give up and stay at the deadline ``until``.

        ``last_message`` is the progress message that the client received last.
        """
        here = self._node
        if responder.is_cancelled or self._leaving is not responder:
            return
        remaining = self._remaining_work()
        if not remaining:
            here.leave_cluster(lambda: responder.end({"left": True, "message": "left the cluster"}))
        elif here.clock.now >= until:
            self._give_up(responder, remaining)
        else:
            if remaining != last_message:
                responder.item({"message": remaining})
            here.clock.after(POLL_S, lambda now: self._watch_leaving(responder, until, remaining))

    def _remaining_work(self) -> str:
        """Describe what this node still has to move or stop before it can leave. Empty if nothing is left."""
        here = self._node
        if here.deployments:
            slots, documents = len(self._promises()), len(here.deployments)
            if not slots and any(
                item.is_held for id in here.deployments for item in here.supply.content_of(id).items.values()
            ):
                return f"{_count(documents, 'deployment')} with images to hand over"
            return f"{_count(slots, 'replica')} and {_count(documents, 'deployment')} to hand over"
        # Containers may remain from deployments that this node has lost. Other nodes decide whether they must stop.
        containers = here.engines.containers()
        if containers:
            return f"{_count(len(containers), 'container')} to stop"
        # Changes are sent to other nodes only after they are on disk, so pending writes would be lost.
        return "waiting for disk writes to finish" if len(here.write_queue) else ""

    def _promises(self) -> list[Promise]:
        here = self._node
        return [promise for held in here.deployments.values() for promise in held.state.promises_of(here.node)]

    def _give_up(self, responder: Responder, remaining: str) -> None:
        """Abort a leave that has timed out, and report which replicas could not be moved and why."""
        here = self._node
        containers = [] if here.deployments else here.engines.containers()
        slots = [promise.slot for promise in self._promises()] or [container.labels.slot for container in containers]
        message = f"timed out leaving the cluster ({remaining}{': ' + listed(slots) if slots else ''})"
        if containers:
            hint = (
                "if these containers are no longer needed, remove them with 'docker rm --force', which keeps "
                "their volumes"
            )
            self._stay(responder, message, hint)
            return
        stuck = [held for held in here.deployments.values() if held.state.promises_of(here.node)]
        hint = "'gary status' shows where each replica runs"
        self._collect_refusals(stuck[:NAMED_MAX], lambda why: self._stay(responder, message + why, hint))

    def _collect_refusals(self, stuck: Sequence[Deployment], done: Callable[[str], None]) -> None:
        """Find a replica in the ``stuck`` deployments that other nodes declined, and call ``done`` with their reasons.

        Members keep these reasons only while this node is draining. ``done`` gets an empty string if there are none.
        """
        if not stuck:
            done("")
            return
        here, deployment, state = self._node, stuck[0], stuck[0].state
        slots = [promise.slot for promise in state.promises_of(here.node)]
        own = {here.node: {"declined": deployment.recruitment.missing_report(slots)}}

        def answered(answers: Mapping[NodeId, Json]) -> None:
            reports = {**own, **{node: status_json.validate_report(answer) for node, answer in answers.items()}}
            for slot in slots:
                refusals = sorted(status_json.refusals(slot, reports, len(here.cluster.alive)).items())
                if refusals:
                    done(f"; no node can take {slot}: {', '.join(f'{reason} ({count})' for reason, count in refusals)}")
                    return
            self._collect_refusals(stuck[1:], done)

        peers = [node for node in state.holders if node in here.cluster.alive and node != here.node]
        gather(here, peers, "report", {"deployment": deployment.id}, answered)

    def _stay(self, responder: Responder, why: str, hint: str) -> None:
        if self._leaving is responder:
            self._leaving = None
            self._node.drain(is_draining=False)
            message = f"{why}; this node stays in the cluster"
            responder.fail(CommandError(ErrorCode.TIMEOUT, message, f"{hint}; or use a longer --timeout"))


def _count(number: int, what: str) -> str:
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def _capabilities(room: AvailableResources) -> Json:
    return {
        "platform": room.abilities.platform,
        "emulates": list(room.abilities.emulates),
        "engine_runtimes": list(room.abilities.runtimes),
        "engine_labels": dict(room.abilities.labels),
        "gpus": room.abilities.has_gpus,
        "declines": list(room.policy.declines),
        "bind_dirs": list(room.policy.bind_dirs),
        "allowed_resources": list(room.policy.allowed_resources),
    }


def _join_error(address: str, reason: JoinFailure, detail: str) -> tuple[str, str]:
    """Return the error message and the hint for a failed attempt to join the node at ``address``."""
    because = f" ({detail})" if detail else ""
    match reason:
        case JoinFailure.SELF:
            return f"cannot join {address}: that is this node's own address", "use the address of another node"
        case JoinFailure.UNREACHABLE:
            return (
                f"cannot reach {address}{because}",
                "check the address, and run 'gary version' on that host to check that its agent is running",
            )
        case JoinFailure.TIMEOUT:
            return (
                f"timed out joining {address}{because}",
                "check the address, and the firewall and agent log on that host",
            )
    if reason is JoinFailure.NOT_TRUSTED:
        return (
            f"{address} and this node do not trust each other{because}",
            "use an invitation: run 'gary invite' on a node of the cluster, then 'gary join --token-file FILE' here",
        )
    return f"{address} rejected the join request{because}", "see the agent's log on that host"
