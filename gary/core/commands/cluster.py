"""The cluster's nodes, and how this one joins and leaves."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from gary.core.advertisements import PROTOCOL
from gary.core.commands import views
from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import NAMED_MAX, listed
from gary.core.commands.release_data import check_that_nothing_stays_behind, release, slots_at_home
from gary.core.commands.scatter_gather import gather
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.placement import AvailableResources
from gary.core.deployments.state import Promise
from gary.core.requests import Responder
from gary.core.trust import tokens
from gary.core.trust.tokens import BadToken, Token
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import JoinFailure, Member, Status

JOIN_WAIT_S = 15.0
LEAVE_WAIT_S = 120.0
LOOK_S = 0.25
_ASK_AGAIN = "'gary invite' on a node of the cluster makes another invitation"


class ClusterCommands:
    """``join`` and ``leave`` can be given only at this node's own socket."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._joining: tuple[Responder, int] | None = None
        self._leaving: Responder | None = None

    # Who is there

    def version(self, command: Command) -> None:
        settings = self._node.settings
        node = {"node": self._node.node, "name": settings.name, "cluster": self._node.swim.cluster.hex()}
        own = {} if command.asker else {"settled": self._node.upgrade.settled}
        command.responder.end({"version": settings.version, "protocol": PROTOCOL, **node, **own})

    def nodes(self, command: Command) -> None:
        names = self._node.cluster.display_name
        members = sorted(self._node.swim.members(), key=lambda member: (names(member.node), member.node))
        expelled = [
            {"node": node, "name": said[0].name, "status": "expelled"}
            for node, said in self._node.standing.ledger.expulsions.items()
        ]
        command.responder.end({"nodes": [*(self._describe(member) for member in members), *expelled]})

    def _describe(self, member: Member) -> Json:
        here = self._node
        profile = here.cluster.profile(member.node)
        room = None if profile is None else profile.room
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
            "containers": 0 if profile is None else profile.containers,
            "containers_max": 0 if profile is None else profile.containers_max,
            "deployments": 0 if advertisement is None else len(advertisement.names),
            **_what_it_runs(room or AvailableResources(member.node)),
        }

    # Joining

    def join(self, command: Command) -> None:
        """Join a cluster: with a token, or without one if this node has a certificate of that cluster."""
        here, token = self._node, self._token(command)
        peer = command.text("peer") if command.arguments.get("peer") else ""
        if self._joining is not None:
            raise CommandError(ErrorCode.CONFLICT, "this agent is joining already", "wait for that to end")
        if not peer and token is None:
            raise CommandError(ErrorCode.BAD_REQUEST, "neither a node nor an invitation", "'gary join --help'")
        self._may_join(peer, token)
        if token is not None and self._is_in_already(token):
            command.responder.end({**self._membership(), "already": True})
            return
        addresses = (peer,) if peer else token.addresses if token is not None else ()
        deadline = here.clock.after(
            JOIN_WAIT_S, lambda now: self.join_failed(addresses[0], JoinFailure.TIMEOUT, "nobody answered")
        )
        self._joining = (command.responder, deadline)
        if token is None:
            here.join(peer)
        else:
            here.trust.applicant.enter(token, addresses, self._entered, self._not_entered, self._unanswered)

    def _token(self, command: Command) -> Token | None:
        given = command.arguments.get("token")
        if not given:
            return None
        try:
            token = tokens.read(str(given))
        except BadToken as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary invite' on a node of the cluster") from error
        if token.issuer == self._node.node:
            hint = (
                "use it on another host. If this is a clone of that host, stop the clone's agent and start it with "
                "an empty state directory; never empty the original's, which holds its identity and deployments"
            )
            raise CommandError(ErrorCode.REFUSED, "this node has issued that invitation itself", hint)
        return token

    def _may_join(self, peer: str, token: Token | None) -> None:
        here = self._node
        if token is not None and token.cluster == here.standing.ledger.cluster:
            return  # It returns to its own cluster, whose root was replaced while it was away.
        if peer == here.swim.address:
            message, hint = _why_not_joined(peer, JoinFailure.SELF, "")
            raise CommandError(ErrorCode.REFUSED, message, hint)
        is_peer = token is None and any(m.address == peer and m.status is not Status.LEFT for m in here.swim.members())
        # A missing peer may be at any address by now. Without a token only a node of this cluster lets this one in.
        seeks_peer = token is None and any(node not in here.cluster.alive for node in here.enrolment.peers)
        obstacle = None if is_peer or seeks_peer else here.why_not_join()
        if obstacle is not None:
            raise obstacle

    def _is_in_already(self, token: Token) -> bool:
        """Whether this node is in good standing with the one that it is to join, so that joining would gain nothing."""
        here = self._node
        if here.settings.vouches and not here.standing.vouches:
            return False  # The invitation may bring it the root's secret.
        is_present = here.standing.is_certified and token.root_certificate == here.standing.ledger.present.certificate
        return is_present and token.issuer in here.cluster.alive and not here.is_expelled

    def _membership(self) -> Json:
        """``namesakes``: the addresses of other live nodes that have this one's name."""
        here, name = self._node, self._node.settings.name
        others = [one for one in here.swim.members() if one.node != here.node and one.node in here.cluster.alive]
        namesakes = sorted(one.address for one in others if here.cluster.display_name(one.node) == name)
        taken = {"name": name, "namesakes": namesakes} if namesakes else {}
        return {"joined": True, "nodes": len(here.cluster.alive), **taken}

    def _entered(self, address: str) -> None:
        """This node has a certificate of the cluster; now it becomes a member."""
        self._node.join(address)

    def _not_entered(self, reason: str) -> None:
        responder = self._joining_ended()
        if responder is not None:
            self._node.events.tell("invitation", f"not let in: {reason}")
            responder.fail(CommandError(ErrorCode.REFUSED, f"not let in: {reason}", _ASK_AGAIN))

    def _unanswered(self, reason: str) -> None:
        responder = self._joining_ended()
        if responder is not None:
            message = f"the node that made the invitation cannot be reached: {reason}"
            hint = "is the agent there running? Once it is, the same invitation will do"
            responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))

    def joined(self) -> None:
        responder = self._joining_ended()
        if responder is not None:
            count = len(self._node.cluster.alive)
            self._node.events.tell("member", f"joined a cluster of {count}")
            responder.end(self._membership())

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        responder = self._joining_ended()
        if responder is not None:
            message, hint = _why_not_joined(address, reason, detail)
            code = ErrorCode.REFUSED if reason is JoinFailure.SELF else ErrorCode.UNAVAILABLE
            responder.fail(CommandError(code, message, hint))

    def _joining_ended(self) -> Responder | None:
        """The attempt is over. Returns the responder that waits for it, if there is one."""
        if self._joining is None:
            return None
        (responder, deadline), self._joining = self._joining, None
        self._node.clock.forget(deadline)
        return responder

    # Leaving

    def leave(self, command: Command) -> None:
        here = self._node
        if self._leaving is not None:
            raise CommandError(ErrorCode.CONFLICT, "this node is leaving already", "wait for that to end")
        if here.cluster.is_isolated and not here.is_expelled:
            known = len(here.swim.members()) > 1
            message = "no other node is reachable, so nobody could take over" if known else "this node is in no cluster"
            hint = "bring a peer back first, or just stop the agent: its containers run on"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        if not here.is_expelled:
            self._part_with_data(command)
        timeout = command.arguments.get("timeout_s")
        until = here.clock.now + (float(timeout) if isinstance(timeout, int | float) else LEAVE_WAIT_S)
        self._leaving = command.responder
        here.drain(is_draining=True)
        if here.is_expelled:
            # The others have replaced what it kept, and take nothing over from it.
            here.events.tell("leave", "stopping what this node keeps")
            here.abandon()
        else:
            here.events.tell("leave", "handing over what this node keeps")
        self._watch_leaving(command.responder, until, "")

    def _part_with_data(self, command: Command) -> None:
        """Raises ``CommandError`` if services would go on without their data, and the operator did not say so."""
        here = self._node
        if not command.says("abandon_data"):
            check_that_nothing_stays_behind(here.deployments.values(), here.node)
            return
        for deployment in here.deployments.values():
            draft = deployment.document.draft()
            for slot in slots_at_home(deployment, here.node):
                release(draft, deployment.state, slot)
                here.events.tell("leave", "its data stay behind on this host", deployment=deployment.name, slot=slot)
            deployment.write(draft, here.clock.now)

    def cancel(self, responder: Responder) -> None:
        """The command to leave was cancelled: the node stays."""
        if self._leaving is responder:
            self._leaving = None
            self._node.drain(is_draining=False)

    def _watch_leaving(self, responder: Responder, until: float, said: str) -> None:
        """Look at what is left here, again and again: leave once nothing is, and stay if that takes too long.

        ``said``: what the operator was last told.
        """
        here = self._node
        if responder.is_cancelled or self._leaving is not responder:
            return
        rest = self._rest()
        if not rest:
            here.leave_cluster(lambda: responder.end({"left": True, "message": "left the cluster"}))
        elif here.clock.now >= until:
            self._give_up(responder, rest)
        else:
            if rest != said:
                responder.item({"message": rest})
            here.clock.after(LOOK_S, lambda now: self._watch_leaving(responder, until, rest))

    def _rest(self) -> str:
        """What is left to be done before this node can leave, in words; empty if nothing is."""
        here = self._node
        if here.deployments:
            slots, documents = len(self._promises()), len(here.deployments)
            if not slots and any(
                one.is_held for id in here.deployments for one in here.supply.stock(id).items.values()
            ):
                return f"{_count(documents, 'document')} with images to hand over"
            return f"{_count(slots, 'slot')} and {_count(documents, 'document')} to hand over"
        # There may be containers of deployments that this node has lost. Other nodes say whether they are to stop.
        containers = here.engines.containers()
        if containers:
            return f"{_count(len(containers), 'container')} to stop"
        # What is not on the disk yet was told to nobody: others may not know it.
        return "the disk has something to write down" if len(here.write_queue) else ""

    def _promises(self) -> list[Promise]:
        here = self._node
        return [promise for held in here.deployments.values() for promise in held.state.promises_of(here.node)]

    def _give_up(self, responder: Responder, rest: str) -> None:
        """Time is up: stay, and say why."""
        here = self._node
        containers = [] if here.deployments else here.engines.containers()
        slots = [promise.slot for promise in self._promises()] or [container.labels.slot for container in containers]
        message = f"not everything was taken over in time ({rest}{': ' + listed(slots) if slots else ''})"
        if containers:
            hint = "if they are no longer needed, remove these containers with 'docker rm --force'; volumes stay"
            self._stay(responder, message, hint)
            return
        stuck = [held for held in here.deployments.values() if held.state.promises_of(here.node)]
        hint = "'gary status' shows what is where"
        self._ask_why(stuck[:NAMED_MAX], lambda why: self._stay(responder, message + why, hint))

    def _ask_why(self, stuck: Sequence[Deployment], done: Callable[[str], None]) -> None:
        """Find a slot of ``stuck`` that nodes have declined to take over, and call ``done`` with their reasons.

        Members remember the reasons only while this node hands over. If there are none, the text is empty.
        """
        if not stuck:
            done("")
            return
        here, deployment, state = self._node, stuck[0], stuck[0].state
        slots = [promise.slot for promise in state.promises_of(here.node)]
        own = {here.node: {"declined": deployment.recruitment.missing_report(slots)}}

        def answered(answers: Mapping[NodeId, Json]) -> None:
            reports = {**own, **{node: views.reported(answer) for node, answer in answers.items()}}
            for slot in slots:
                refusals = sorted(views.refusals(slot, reports).items())
                if refusals:
                    done(f"; nobody takes {slot}: {', '.join(f'{reason} ({count})' for reason, count in refusals)}")
                    return
            self._ask_why(stuck[1:], done)

        fellows = [node for node in state.holders if node in here.cluster.alive and node != here.node]
        gather(here, fellows, "report", {"deployment": deployment.id}, answered)

    def _stay(self, responder: Responder, why: str, hint: str) -> None:
        if self._leaving is responder:
            self._leaving = None
            self._node.drain(is_draining=False)
            message = f"{why}; this node stays"
            responder.fail(CommandError(ErrorCode.TIMEOUT, message, f"{hint}; or allow more --timeout"))


def _count(number: int, what: str) -> str:
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def _what_it_runs(room: AvailableResources) -> Json:
    return {
        "platform": room.abilities.platform,
        "emulates": list(room.abilities.emulates),
        "engine_runtimes": list(room.abilities.runtimes),
        "engine_labels": dict(room.abilities.labels),
        "gpus": room.abilities.has_gpus,
        "declines": list(room.policy.declines),
        "bind_dirs": list(room.policy.bind_dirs),
    }


def _why_not_joined(address: str, reason: JoinFailure, detail: str) -> tuple[str, str]:
    """Why joining failed, and what to do about it."""
    because = f" ({detail})" if detail else ""
    match reason:
        case JoinFailure.SELF:
            return f"{address} is this very node", "give the address of another one"
        case JoinFailure.UNREACHABLE:
            return (
                f"{address} cannot be reached{because}",
                "check the address, and that an agent runs there: 'gary version'",
            )
        case JoinFailure.TIMEOUT:
            return f"{address} did not answer in time{because}", "check the address, its firewall and its agent's log"
    if reason is JoinFailure.NOT_TRUSTED:
        return (
            f"{address} and this node do not trust each other{because}",
            "an invitation is needed: 'gary invite' on a node of the cluster, then 'gary join --token-file FILE'",
        )
    return f"{address} did not let this node in{because}", "see the log of the agent there"
