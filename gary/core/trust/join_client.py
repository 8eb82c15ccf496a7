"""The client side of joining a cluster: exchange an invitation token for a certificate, before gossip starts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from gary.core.certificate_requests import Keys, MakeKeys
from gary.core.io_requests import SendJoinRequest
from gary.core.trust.callbacks import OnFailure
from gary.core.trust.join_request import (
    Approval,
    InvalidJoinRequest,
    Rejection,
    addressee,
    create_join_request,
    encode,
    open_answer,
)
from gary.core.trust.ledger_entries import BadStatement
from gary.core.trust.node_interface import TrustNode
from gary.core.trust.tokens import Token
from gossip.transport import NOT_TRUSTED, Peer

OnEntry = Callable[[str], None]
"""Called with the address of the node that admitted this one."""


@dataclass(frozen=True, slots=True)
class _JoinAttempt:
    """One attempt to join a cluster with ``token``, trying one address after another."""

    token: Token
    keys: Keys
    encoded_request: bytes
    entered: OnEntry
    refused: OnFailure
    unanswered: OnFailure


class JoinClient:
    def __init__(self, here: TrustNode) -> None:
        self._node = here

    def enter(
        self, token: Token, addresses: Sequence[str], entered: OnEntry, refused: OnFailure, unanswered: OnFailure
    ) -> None:
        """Send a join request to each of ``addresses`` until a node responds, then call one of the three callbacks.

        After ``unanswered``, the invitation can still be used.
        """
        here = self._node

        def on_keys(keys: Keys) -> None:
            request = create_join_request(here.key, keys.tls_public, here.settings.name, vouches=here.settings.vouches)
            self._send_request(_JoinAttempt(token, keys, encode(request), entered, refused, unanswered), addresses, "")

        here.questions.ask(MakeKeys(token.guest_number), on_keys, refused)

    def _send_request(self, attempt: _JoinAttempt, addresses: Sequence[str], failures: str) -> None:
        """Send the join request to the first of ``addresses``. ``failures`` has the errors from earlier addresses."""
        if not addresses:
            # A node that does not trust the invitation aborts the TLS handshake, which also counts as a refusal.
            if NOT_TRUSTED in failures:
                attempt.refused(
                    f"{failures}; this also happens if a clock is wrong by days: compare 'date' on both hosts"
                )
            else:
                attempt.unanswered(failures)
            return
        address, *others = addresses
        token = attempt.token
        credentials = token.credentials(attempt.keys.guest_key)
        request = SendJoinRequest(
            address, token.guest, credentials, attempt.encoded_request, addressee(self._node.node)
        )

        def failed(reason: str) -> None:
            self._send_request(
                attempt, others, f"{failures}; {address}: {reason}" if failures else f"{address}: {reason}"
            )

        self._node.questions.ask(request, lambda answer: self._answered(attempt, address, answer), failed)

    def _answered(self, attempt: _JoinAttempt, address: str, sealed: bytes) -> None:
        try:
            answer = open_answer(sealed, self._node.key)
            if isinstance(answer, Rejection):
                attempt.refused(answer.reason)
            elif isinstance(answer, Approval) and answer.cluster == attempt.token.cluster:
                issuer, entered = Peer(attempt.token.issuer, address), partial(attempt.entered, address)
                self._node.complete_join(issuer, attempt.keys.tls_key, answer, entered, attempt.refused)
            else:
                attempt.refused("unexpected response to the join request: expected an approval for the token's cluster")
        except (InvalidJoinRequest, BadStatement) as error:
            attempt.refused(f"invalid response to the join request: {error}")
