"""Decide which origins still give access to an external secret, and which applications get its new values. No IO.

An origin begins with a *token*. While no key has lost access, the token is the secret's instance id. After that it is
a hash of the keys that have lost access, keyed with a random seed that only the secret's members know. So each
revocation ends all earlier origins, and users who still have access get a new one with their next deploy.

An application that already uses the secret gets the new token from its members, if ``SecretAccess.objection`` allows.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history_records import SOME_SERVICES

SEED_SIZE_BYTES: Final = 16
_PREFIX_LENGTH: Final = 8
_HASH_SIZE_BYTES: Final = 12
"""With its prefix, a token is as long as an instance id."""


@dataclass(frozen=True, slots=True)
class SecretAccess:
    """Access to the secret whose document has ``state`` and ``seeds``.

    ``lost``: the keys that were granted access, and have it no longer. ``may_deploy(key, state)`` tells whether a key
    may use a secret, or read it through an application.
    """

    state: State
    seeds: Sequence[bytes]
    lost: frozenset[bytes]
    may_deploy: Callable[[bytes, State], bool]

    @property
    def tokens(self) -> list[str]:
        """The valid tokens, with the one to give out first. Empty while a seed is needed but not written yet."""
        return self._tokens(self.lost)

    def has_issued(self, token: str) -> bool:
        """Whether ``token``, valid or not, belongs to this secret rather than to a removed one of the same name."""
        return any(token == instance or token.startswith(_prefix(instance)) for instance in self.state.instances)

    def lost_operators(self, application: State) -> list[str]:
        """Return the keys, in hex, that have lost access but could read the secret through ``application``."""
        return sorted(key.hex() for key in self.lost if self.may_deploy(key, application))

    def objection(self, application: State, token: str) -> str:
        """Return why ``application``, which has ``token``, gets no new values, and the fix. Empty if it gets them."""
        if keys := self.lost_operators(application):
            return f"its key {keys[0]} has lost access to the secret; revoke that key here too, and deploy again"
        # A user who has lost access may have passed the application on to any other key, or left code in it.
        causes = [record.cause for record in application.history.values()]
        deployers = {cause.operator for cause in causes if cause.action == "deploy"}
        managers = {cause.operator for cause in causes if cause.action in ("deploy", SOME_SERVICES)}
        managers.update(key.hex() for _, key in application.grants)
        if token in self.tokens or managers.isdisjoint(key.hex() for key in self._lost_since(token)):
            return ""
        valid = [key for key in application.operators if self.may_deploy(key, application)]
        if all(self.may_deploy(key, self.state) for key in valid) and any(key.hex() in deployers for key in valid):
            return ""
        return "a key that managed it has lost access to the secret; check its keys in 'gary status', and deploy again"

    def _lost_since(self, token: str) -> frozenset[bytes]:
        """Return the keys that may have lost access since ``token`` was valid. That is exact after a single change."""
        known = self.lost.union(key for _, key in self.state.grants)
        changed = (key for key in sorted(known) if token in self._tokens(self.lost ^ {key}))
        return next((self.lost & {key} for key in changed), self.lost)

    def _tokens(self, lost: frozenset[bytes]) -> list[str]:
        effective = self.state.effective
        instances = sorted(
            self.state.instances, key=lambda each: (effective is None or each != effective.instance, each)
        )
        if not lost:
            return instances
        hashes = [hashlib.blake2b(seed + b"".join(sorted(lost)), digest_size=_HASH_SIZE_BYTES) for seed in self.seeds]
        return [_prefix(instance) + hashed.hexdigest() for instance in instances for hashed in hashes]


def _prefix(instance: str) -> str:
    return digest(instance)[:_PREFIX_LENGTH]
