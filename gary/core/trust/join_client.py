"""Joining a cluster with an invitation: from the token to a certificate, before gossip hears of this node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from gary.core.certificate_requests import Keys, MakeKeys
from gary.core.io_requests import SendJoinRequest
from gary.core.trust.callbacks import OnFailure
from gary.core.trust.join_request import Approval, InvalidJoinRequest, Rejection, addressee, apply, encode, open_answer
from gary.core.trust.node import TrustingNode
from gary.core.trust.statements import BadStatement
from gary.core.trust.tokens import Token
from gossip.transport import NOT_TRUSTED, Peer

OnEntry = Callable[[str], None]
"""Called with the address of the node that let this one in."""


@dataclass(frozen=True, slots=True)
class _JoinAttempt:
    """One attempt to get in with ``token``, at one address after the other."""

    token: Token
    keys: Keys
    application: bytes
    entered: OnEntry
    refused: OnFailure
    unanswered: OnFailure


class JoinClient:
    def __init__(self, here: TrustingNode) -> None:
        self._node = here

    def enter(
        self, token: Token, addresses: Sequence[str], entered: OnEntry, refused: OnFailure, unanswered: OnFailure
    ) -> None:
        """Ask at each of ``addresses`` in turn until somebody answers; then call one of the three.

        After ``unanswered`` the invitation is as good as before.
        """
        here = self._node

        def made(keys: Keys) -> None:
            application = apply(here.key, keys.tls_public, here.settings.name, vouches=here.settings.vouches)
            self._knock(_JoinAttempt(token, keys, encode(application), entered, refused, unanswered), addresses, "")

        here.questions.ask(MakeKeys(token.guest_number), made, refused)

    def _knock(self, visit: _JoinAttempt, addresses: Sequence[str], failures: str) -> None:
        """Ask at the first of ``addresses``. ``failures``: why there was no answer at those before."""
        if not addresses:
            # A node that does not trust the invitation ends the TLS handshake: that is a refusal, too.
            if NOT_TRUSTED in failures:
                visit.refused(f"{failures}; a clock that is days off does that, too: compare 'date' on both hosts")
            else:
                visit.unanswered(failures)
            return
        address, *others = addresses
        token = visit.token
        credentials = token.credentials(visit.keys.guest_key)
        knock = SendJoinRequest(address, token.guest, credentials, visit.application, addressee(self._node.node))

        def failed(reason: str) -> None:
            self._knock(visit, others, f"{failures}; {address}: {reason}" if failures else f"{address}: {reason}")

        self._node.questions.ask(knock, lambda answer: self._answered(visit, address, answer), failed)

    def _answered(self, visit: _JoinAttempt, address: str, sealed: bytes) -> None:
        try:
            answer = open_answer(sealed, self._node.key)
            if isinstance(answer, Rejection):
                visit.refused(answer.reason)
            elif isinstance(answer, Approval) and answer.cluster == visit.token.cluster:
                issuer, entered = Peer(visit.token.issuer, address), partial(visit.entered, address)
                self._node.take_over(issuer, visit.keys.tls_key, answer, entered, visit.refused)
            else:
                visit.refused("the node there answered with something else than was asked for")
        except (InvalidJoinRequest, BadStatement) as error:
            visit.refused(f"the answer cannot be used: {error}")
