"""Proofs with which a node shows that it belongs to a deployment, without revealing anything about it.

Any node that a document lists may receive the document. But two members may not list each other: one was down while the
other was invited, or they created the deployment on different sides of a network partition. Also, a node that has lost
its document still runs the containers. A mere claim is not enough, because any node can advertise any deployment id
that it has seen or guessed.

A document contains secrets that only its members and the nodes that run its containers learn: its instance ids, 16
random bytes each, and the verification secrets of its operators with unlimited grants. A proof is a hash of the
sender's and the receiver's id, keyed with a secret (BLAKE2, RFC 7693). It cannot be created without the secret, and the
receiver can neither recover the secret nor reuse the proof.

A former member knows the secrets too, and is told that it is no longer a member. It may still prove that it has the
deployment, because it may have stayed as the last member, or deployed the same name where the old one was unknown.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection

from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId

PROOF_SIZE_BYTES = 16
_PERSON = b"gary knows"


def proof(secret: bytes, prover: NodeId, verifier: NodeId) -> bytes:
    """Return a keyed hash that proves to ``verifier`` that ``prover`` knows ``secret``."""
    about = f"{prover}{verifier}".encode()
    return hashlib.blake2b(about, key=secret, digest_size=PROOF_SIZE_BYTES, person=_PERSON).digest()


def proof_of_instance(instance: str, prover: NodeId, verifier: NodeId) -> bytes:
    return proof(instance.encode(), prover, verifier)


def proofs(state: State, prover: NodeId, verifier: NodeId) -> tuple[bytes, ...]:
    """Return proofs for ``verifier`` that ``prover`` knows the deployment, one per current secret."""
    secrets = [instance.encode() for instance in sorted(state.instances)]
    secrets += sorted({grant.watchword for grant in state.operators.values() if not grant.is_limited})
    return tuple(proof(secret, prover, verifier) for secret in secrets)


def proofs_of_instances(state: State, prover: NodeId, verifier: NodeId) -> tuple[bytes, ...]:
    """Return a proof for ``verifier`` of each deployment instance that ``prover`` knows, removed or not."""
    instances = {generation.instance for generation in state.specs} | state.removed
    return tuple(proof_of_instance(instance, prover, verifier) for instance in sorted(instances))


def knows_all(state: State, given: Collection[bytes], prover: NodeId, verifier: NodeId) -> bool:
    """Whether the ``given`` proofs show that ``prover`` knows every instance of the deployment that is not removed."""
    return {proof_of_instance(instance, prover, verifier) for instance in state.instances} <= set(given)


def is_proven(state: State, given: Collection[bytes], prover: NodeId, verifier: NodeId) -> bool:
    """Whether the ``given`` proofs show that ``prover`` knows at least one of the deployment's secrets."""
    return not set(proofs(state, prover, verifier)).isdisjoint(given)


def digest(instance: str) -> str:
    """Return a hash of the secret instance id, which is safe to send to nodes that may not know the id."""
    return hashlib.blake2b(instance.encode(), digest_size=PROOF_SIZE_BYTES, person=_PERSON).hexdigest()
