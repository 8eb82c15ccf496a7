"""Take, renew and release one floating address on this node.

A node first makes the address work, and then records that in the document. The former holder releases it when it reads
that entry, so a planned move leaves no gap. The kernel removes an address that is not renewed, so a crash between the
two steps needs no cleanup.

Further rules:

- The active node is lost. Another node takes the address as soon as nothing answers an ARP probe. Unlike gossip, that
  tells a dead host from a dead agent, so it needs no failover delay.
- A node reaches only a minority of the members. It is probably cut off itself, so it records the turn 0. It does not
  announce the address while a rival answers for it.
- That node has just reconnected. Its view is outdated, so for 3 s it leaves the address to a live rival. It counts the
  active node's downtime only from now.
- A node loses its only peer. Either of them may have failed, so it starts the application's stateless replicas after
  4 s instead of 8 s.
- A member returns, or releases the address. The winner announces or claims it again. Otherwise the loser's announcement
  could be the last.
- Clients tried an IPv4 address before the node took it. The node deletes their unanswered conntrack entries. Those lack
  NAT, so a published port would refuse the same source ports for two minutes.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import takewhile

from gary.core.access.trust.hold import REJECTION_S
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_holders import (
    live_holder,
    lost_holder,
    majority_margin,
    next_turn,
    successors,
    valid_holds,
)
from gary.core.deployments.networks.address_holds import PROBLEM_LENGTH_MAX, AddressHold, HoldState
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.address_requests import HoldAddress, HoldResult, ReleaseAddress
from gary.core.networks.floating.claim_command import ClaimCommand
from gary.core.networks.floating.clients import Clients
from gary.core.volumes.moves.node_interface import MovingNode
from gary.model.identity import DeploymentId, NodeId, service_of
from gary.spec.floating_addresses import ip_of, needs_local_replica

LIFETIME_S = 15
"""How long the host keeps an address without a renewal. As for a lease, an agent has 12 s to restart."""
RENEW_S = 3.0
RETRY_S = 1.0
"""The interval of the attempts to take an address, and of its first announcements."""
ANNOUNCING_S = 5.0
REFRESH_S = 60.0
"""How often the holder announces an address without a cause, for routers that never ask again."""
OLDER_FIRST_S = 15.0
"""A member of an older format cannot tell its claim. It gets a head start, so that the probe finds it."""
RANK_DELAY_S = 2.0
"""How long a node leaves the address to each node that ranks before it."""
CLAIM_DELAY_S = 1.5
"""How long a holder must be down before another node runs the claim command. On a LAN, a probe replaces this wait."""
DOUBT_S = 10.0
"""How long a holder must be down before it loses the address, if its host may well be serving."""
CATCH_UP_S = 3.0
"""How long a node that was cut off leaves the address and its clients to a rival. Its view is out of date at first."""


def addresses_to_manage(state: State, node: NodeId) -> list[str]:
    """Return the addresses that the spec asks for, and those whose entries ``node`` still has to end."""
    own = (each for each in state.holds if each.node == node and (each.problem or each.state is not HoldState.RELEASED))
    return sorted({*state.address_users, *(each.address for each in own)})


def _accepts_entries(deployment: Deployment) -> bool:
    return not deployment.sync.is_leaving and not deployment.state.is_removed


class AddressHolder:
    """``is_taken()``: this node has the address for another deployment. ``wake()`` causes a call of ``advance``."""

    def __init__(
        self, here: MovingNode, id: DeploymentId, address: str, is_taken: Callable[[], bool], wake: Callable[[], object]
    ) -> None:
        self._node = here
        self._id = id
        self._address = address
        self._is_taken = is_taken
        self._wake = wake
        self.clients = Clients(here, id, address)
        self._hold = AddressHold(here.node, address)
        """This node's entry in the document. While the deployment is ending here, changes are kept only in memory."""
        self._is_on_host = False
        """Whether the host may have the address."""
        self._read_entry(here.deployments[id].state)
        self._resumed_at = here.clock.now if self._hold.state is HoldState.HELD else -math.inf
        """When this agent found that it had held the address before its start. That may have been months ago."""
        self._command = ClaimCommand(here, address, self._claim_ended, wake)
        self._is_busy = False
        self._request_at = -math.inf
        self._announced_at = self._announce_until = -math.inf
        self._wanted_since: float | None = None
        self._doubt_until = -math.inf
        """Until when it may turn out that the holder which this node replaced is up, and this node is cut off."""
        self._majority_since: float | None = -math.inf
        """Since when this node reaches at least half of the members again, or None if it may be cut off."""
        self._rival_since: float | None = None
        self._rivals: object = None
        """The live members and their entries when the address was last announced."""
        self._timer = (0, math.inf)

    @property
    def is_idle(self) -> bool:
        is_released = self._hold.state is HoldState.RELEASED
        return is_released and not (self._is_on_host or self._is_busy or self._command.is_running)

    @property
    def is_handing_over(self) -> bool:
        """Whether clients still come to this host, although another node has taken the address or is about to."""
        deployment = self._node.deployments.get(self._id)
        if deployment is None or self._hold.state is not HoldState.HELD:
            return False
        state, view = deployment.state, deployment.view()
        if self._address not in state.address_users:
            return False
        return self._is_replaced(state, view) or bool(successors(state, view, self._address))

    def advance(self) -> None:
        """Take the next step. It can be called at any time."""
        deployment = self._node.deployments.get(self._id)
        if self._is_busy:
            return
        if deployment is not None and _accepts_entries(deployment):
            self._read_entry(deployment.state)
        if deployment is None or not self._may_hold(deployment):
            self._release()
            return
        state, view = deployment.state, deployment.view()
        if holder := live_holder(state, view, self._address):
            self.clients.forward_to(holder.node)
        if majority_margin(state, view) < 0:
            self._majority_since = None
        elif self._majority_since is None:
            self._majority_since = self._node.clock.now
        if self._hold.state is HoldState.HELD:
            self._keep(deployment, state, view)
        elif self._may_take(deployment, state, view):
            self._take(deployment, state, view)

    # Deciding

    def _read_entry(self, state: State) -> None:
        """Follow the document. A node whose disk has lost writes gets its own later entries from its peers."""
        node, address = self._node.node, self._address
        own = (each for each in state.holds if (each.node, each.address) == (node, address))
        if (hold := next(own, AddressHold(node, address))) != self._hold:
            self._hold = hold
            self._is_on_host |= hold.state is not HoldState.RELEASED and ip_of(address) is not None

    def _may_hold(self, deployment: Deployment) -> bool:
        """Whether the address is in use, and no lease or reboot has ended this node's right to it."""
        here, state = self._node, deployment.state
        users = state.address_users.get(self._address, ())
        if not users or here.is_expelled or deployment.sync.is_leaving or state.is_gone(here.node):
            return False
        if self._hold.state is not HoldState.RELEASED and self._hold.boot_epoch < here.cluster.host_epoch(here.node):
            return False
        local = {service.name for service in users if needs_local_replica(service)}
        own = {promise.slot for promise in state.promises_of(here.node) if service_of(promise.slot) in local}
        is_fenced = bool(own) and own <= here.replicator.reasons_to_stop(self._id).keys()
        return not is_fenced and not any(here.cluster.address_objection(here.node, s, self._address) for s in users)

    def _is_replaced(self, state: State, view: ClusterView) -> bool:
        holder = live_holder(state, view, self._address)
        return holder is not None and holder.node != view.node

    def _may_take(self, deployment: Deployment, state: State, view: ClusterView) -> bool:
        """Whether it is this node's turn to try. It ends its attempt if it is no candidate, or a better one claims."""
        here, holder = self._node, live_holder(state, view, self._address)
        is_informed = deployment.sync.is_synced_with_all and (not holder or self._knows_about(holder.node))
        order = successors(state, view, self._address) if is_informed and not here.is_on_hold else []
        before = list(takewhile(lambda node: node != here.node, order))
        if here.node not in order or self._is_claimed_by(before, state, view):
            self._wanted_since = None
            self._release(self._hold.problem if here.node in order else "")
            return False
        if self._hold.state is HoldState.CLAIMING:
            return True
        if self._wanted_since is None:
            self._wanted_since = here.clock.now
        has_older = any(here.cluster.reads(node) < here.cluster.reads(here.node) for node in view.refused_members)
        return self._is_due(self._wanted_since + (len(before) * RANK_DELAY_S + has_older * OLDER_FIRST_S) * here.pace)

    @property
    def _may_be_outdated(self) -> bool:
        """Whether this node may be cut off, or has only just returned."""
        here, since = self._node, self._majority_since
        return since is None or here.clock.now < since + CATCH_UP_S * here.pace

    def _knows_about(self, holder: NodeId) -> bool:
        here, since = self._node, self._majority_since
        has_caught_up = since is None or self._is_due(since + CATCH_UP_S * here.pace)
        return has_caught_up and here.cluster.profile(holder) is not None

    def _is_claimed_by(self, nodes: list[NodeId], state: State, view: ClusterView) -> bool:
        holds = valid_holds(state, view, self._address)
        return any(each.state is HoldState.CLAIMING and each.node in nodes for each in holds)

    def _claim_service(self, state: State) -> str:
        return next((user.address_claim for user in state.address_users.get(self._address, ())), "")

    # Taking

    def _take(self, deployment: Deployment, state: State, view: ClusterView) -> None:
        here, has_holder = self._node, live_holder(state, view, self._address) is not None
        lost = None if has_holder else lost_holder(state, view, self._address)
        down_at = math.inf if lost is None else here.cluster.missing_since(lost.node)
        if self._majority_since is not None:  # Before that, this node could not have heard the holder.
            down_at = max(down_at, self._majority_since)
        has_majority = majority_margin(state, view) > 0
        may_serve = lost is not None and lost.node in view.awaited | view.answering
        if self._is_taken():
            self._record(problem="another application uses it")
            self._is_due(here.clock.now + RENEW_S)
        elif not (claim := self._claim_service(state)):
            is_ours = has_holder or (has_majority and here.clock.now >= down_at + DOUBT_S * here.pace)
            if self._is_due(self._request_at):
                request = HoldAddress(self._address, LIFETIME_S, True, bool(view.refused_members) or not is_ours, True)
                self._request(request, is_awaited=bool(lost) or self._may_be_outdated)
        elif lost is None or self._is_due(
            down_at + here.pace * (CLAIM_DELAY_S if has_majority and not may_serve else DOUBT_S)
        ):
            if self._hold.state is HoldState.RELEASED and not self._hold.problem:
                self._record(state=HoldState.CLAIMING)
            if not self._command.is_running:
                self._rivals = self._rivals_in(state, view)
            self._run_claim(deployment, claim)

    def _taken(self) -> None:
        if (deployment := self._node.deployments.get(self._id)) is not None:
            state, view = deployment.state, deployment.view()
            if lost_holder(state, view, self._address):
                self._doubt_until = self._node.clock.now + DOUBT_S * self._node.pace
            self._record(state=HoldState.HELD, turn=next_turn(state, view, self._address), problem="")
            self._wanted_since = None
            if not self._claim_service(state):  # A rival's claim can take effect after one that began later.
                self._rivals = self._rivals_in(state, view)
            self._announce_until = self._node.clock.now + ANNOUNCING_S

    # Holding

    def _keep(self, deployment: Deployment, state: State, view: ClusterView) -> None:
        here, now = self._node, self._node.clock.now
        is_contested = self._rival_since is not None and now >= self._rival_since + RENEW_S
        may_be_replaced = majority_margin(state, view) < 0 or here.node in view.unwritable
        is_outdated = here.is_on_hold and now < self._resumed_at + REJECTION_S
        if is_outdated or self._is_replaced(state, view) or (is_contested and may_be_replaced):
            self._release()
            return
        self._correct_turn(state, view)
        if (rivals := self._rivals_in(state, view)) != self._rivals:
            self._rivals = rivals
            self._announce_again()
        claim = self._claim_service(state)
        if claim and not self._is_claimed_by(successors(state, view, self._address), state, view):
            self._run_claim(deployment, claim)
            return
        self._command.stop()  # A run that ended after a successor's would take the traffic back.
        if claim:
            self._keep_on_loopback()
        elif self._is_due(self._request_at):
            announces = now < self._announce_until or now >= self._announced_at + REFRESH_S
            self._request(HoldAddress(self._address, LIFETIME_S, True, True, announces, self._may_be_outdated))

    def _correct_turn(self, state: State, view: ClusterView) -> None:
        """Keep turn 0 only while in doubt. A node that is cut off sees the others go down one by one."""
        holding = {each.node for each in state.holds if each.address == self._address and each.state is HoldState.HELD}
        if majority_margin(state, view) < 0:
            if self._node.clock.now < self._doubt_until:
                self._record(turn=0)
        elif not self._hold.turn and all(map(state.is_gone, holding - {view.node})):
            self._record(turn=next_turn(state, view, self._address))

    def _rivals_in(self, state: State, view: ClusterView) -> object:
        """Return a value that changes whenever another member may have drawn the address's traffic to itself."""
        others = (each for each in state.holds if each.address == self._address and each.node != view.node)
        ended = frozenset(each for each in others if each.state is HoldState.RELEASED)
        return ended, live_members(state, view), self._claim_service(state)

    def _announce_again(self) -> None:
        self._announce_until, self._request_at = self._node.clock.now + ANNOUNCING_S, -math.inf
        self._command.repeat()

    def _run_claim(self, deployment: Deployment, claim: str) -> None:
        if self._keep_on_loopback() and deployment.sync.is_synced_with_all and not self._node.is_on_hold:
            self._is_due(self._command.advance(deployment, claim))

    def _keep_on_loopback(self) -> bool:
        """Return whether the host is ready for a claim. Many providers deliver packets to the IP itself."""
        if ip_of(self._address) is None:
            return True
        if self._is_due(self._request_at):
            self._request(HoldAddress(self._address, LIFETIME_S, is_on_lan=False))
        return self._is_on_host and not self._is_busy

    def _claim_ended(self, failure: str) -> None:
        if self._hold.state is HoldState.HELD:
            self._record(problem=failure)
        elif failure:
            self._record(state=HoldState.RELEASED, problem=failure)
        else:
            self._taken()

    # The host

    def _request(self, request: HoldAddress, *, is_awaited: bool = False) -> None:
        """``is_awaited``: a rival is probably a member, such as the lost holder, whose address is about to expire."""
        self._is_busy = True
        if request.announces:
            self._announced_at = self._node.clock.now
        if self._hold.state is HoldState.HELD:
            former = self.clients.to_probe(is_announcing=self._node.clock.now < self._announce_until)
            request = replace(request, lists_clients=self.clients.is_listing_due, former_clients=former)
        self._node.questions.ask(request, partial(self._answered, request, is_awaited), self._failed)

    def _answered(self, request: HoldAddress, is_awaited: bool, result: HoldResult) -> None:
        now, in_use = self._node.clock.now, f"another machine uses it (MAC address {result.rival})"
        self._is_busy, self._is_on_host = False, result.is_held
        if result.clients is not None:
            self.clients.tell(result.clients, result.listing_s)
        if not result.is_held:
            # The first refusal may be due to a member that has just taken the address, and whose entry is on its way.
            is_problem, self._rival_since = self._rival_since is not None and not is_awaited, now
            self._record(state=HoldState.RELEASED, problem=in_use if is_problem else "")
        elif request.is_on_lan and self._hold.state is not HoldState.HELD:
            self._rival_since = None
            self._taken()
        elif result.rival:
            self._rival_since = now if self._rival_since is None else self._rival_since
            if now > self._rival_since + LIFETIME_S:  # A former holder would have lost it by now.
                self._record(problem=in_use)
        elif self._rival_since is not None:
            self._rival_since, self._announce_until = None, now + ANNOUNCING_S
            self._record(problem="")
        self._request_at = now + (RETRY_S if now < self._announce_until or not result.is_held else RENEW_S)
        self._wake()

    def _failed(self, reason: str) -> None:
        self._is_busy, self._request_at = False, self._node.clock.now + RETRY_S  # The link may be down for a moment.
        self._release(reason)
        self._wake()

    def _release(self, problem: str = "") -> None:
        """Give the address up. The entry changes last, because it makes the next holder claim the address again."""
        self._rival_since = None
        self._command.stop()
        if self._is_on_host:
            self._is_busy, self._is_on_host = True, False
            self._node.questions.ask(ReleaseAddress(self._address), self._released, self._release_failed)
        if self._command.is_running and not problem:
            self._is_due(self._node.clock.now + RETRY_S)
        else:
            self._record(state=HoldState.RELEASED, problem=problem)

    def _released(self, clients: bytes | None) -> None:
        self._is_busy = False
        if clients:
            self.clients.released(clients)
        self._wake()

    def _release_failed(self, failure: str) -> None:
        self._node.events.tell("address", f"cannot remove a floating address, which will expire: {failure}")
        self._released(None)

    def _record(self, *, problem: str | None = None, state: HoldState | None = None, turn: int | None = None) -> None:
        """Change the given fields of this node's entry."""
        here, before = self._node, self._hold
        problem = before.problem if problem is None else problem[:PROBLEM_LENGTH_MAX]
        hold = replace(before, state=state or before.state, turn=before.turn if turn is None else turn, problem=problem)
        if hold == before and not (problem and before.boot_epoch < here.cluster.host_epoch(here.node)):
            return
        self._hold, deployment = replace(hold, boot_epoch=here.boot_epoch), here.deployments.get(self._id)
        if deployment is None:
            return
        if (hold.state is HoldState.HELD) is not (before.state is HoldState.HELD):
            verb = "holds" if hold.state is HoldState.HELD else "has released"
            here.events.tell("address", f"{here.settings.name} {verb} {self._address}", deployment=deployment.name)
        if _accepts_entries(deployment):
            draft = deployment.document.draft()
            draft.hold_address(self._hold)
            deployment.write(draft, here.clock.now)
            here.evaluate(self._id)

    def _is_due(self, at: float) -> bool:
        """Whether the time ``at`` has come. If not, ``advance`` is called again by then."""
        clock = self._node.clock
        if at <= clock.now + 1e-6:
            return True
        if at < self._timer[1]:
            clock.forget(self._timer[0])
            self._timer = clock.after(at - clock.now, self._on_timer), at
        return False

    def _on_timer(self, now: float) -> None:
        self._timer = (0, math.inf)
        self._wake()
