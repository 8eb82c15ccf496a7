"""The client side of joining a cluster: exchange an invitation token for a certificate, before gossip starts."""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.access.trust.join_request import (
    Approval,
    InvalidJoinRequest,
    Rejection,
    addressee,
    create_join_request,
    encode,
    open_answer,
)
from gary.core.access.trust.ledger_entries import BadStatement
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.tokens import Token
from gary.core.io.certificate_requests import MakeKeys
from gary.core.io.io_requests import SendJoinRequest
from gary.core.tasks import Future, TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gossip.transport import NOT_TRUSTED, Peer


async def enter(here: TrustNode, token: Token, addresses: Sequence[str]) -> str:
    """Get a certificate from the first of ``addresses`` that responds, and return that address.

    Raises ``TaskFailed`` if the join is refused. After another ``CommandError``, the invitation can still be used.
    """
    keys, failures = await here.tasks.io(MakeKeys(token.guest_number)), []
    request = encode(create_join_request(here.key, keys.tls_public, here.settings.name, vouches=here.settings.vouches))
    for address in addresses:
        question = SendJoinRequest(
            address, token.guest, token.credentials(keys.guest_key), request, addressee(here.node)
        )
        try:
            sealed = await here.tasks.io(question)
        except TaskFailed as error:
            failures.append(f"{address}: {error}")
        else:
            await _accept(here, token, Peer(token.issuer, address), keys.tls_key, sealed)
            return address
    # A node that does not trust the invitation aborts the TLS handshake, which also counts as a refusal.
    if NOT_TRUSTED in (reasons := "; ".join(failures)):
        raise TaskFailed(reasons)
    hint = "check that the agent on that node is running, then retry with the same invitation"
    raise CommandError(ErrorCode.UNAVAILABLE, f"cannot reach the node that issued the invitation: {reasons}", hint)


def _accept(here: TrustNode, token: Token, issuer: Peer, tls_key: str, sealed: bytes) -> Future[None]:
    entered = Future[None]()
    try:
        answer = open_answer(sealed, here.key)
        if isinstance(answer, Rejection):
            raise TaskFailed(answer.reason)
        if not isinstance(answer, Approval) or answer.cluster != token.cluster:
            raise TaskFailed("unexpected response to the join request: expected an approval for the token's cluster")
        here.complete_join(issuer, tls_key, answer, entered.set, entered.fail)
    except (InvalidJoinRequest, BadStatement) as error:
        raise TaskFailed(f"invalid response to the join request: {error}") from error
    return entered
