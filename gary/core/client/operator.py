"""The client logic that the CLI and the simulator share. No IO.

``routing`` finds the node for a command, and ``signing`` talks to it if it is not the local agent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from gary.core.client.listings import Listings, MapSummaries
from gary.core.client.local_agent import AskAgent, LocalAgent
from gary.core.client.routing import Router
from gary.core.client.signing import Signer
from gary.protocol import operations as ops
from gary.protocol.operations import Operation

if TYPE_CHECKING:
    from gary.core.access.trust.envelope import Entropy
    from gary.core.access.trust.keys import KeyPair
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.core.client.shared_access import SharedCredential
    from gary.protocol.operations import Item, Reply
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.deploy import DeployReply

_AFTER_LISTINGS = (ops.PLACEMENT, ops.STATS, ops.STATUS, ops.REBALANCE)
"""Commands run these for all the applications of a listing. Hashing each name would take ten times as long."""


class Operator:
    """A client that runs a user's commands against the cluster, signing them with the user's key when needed.

    ``load()`` returns the key pair, and is called only on first use. ``wall_s()`` returns Unix time.
    With ``sleep(seconds)``, a deploy waits until a removal of its application has ended.
    Its methods raise ``CommandError``.
    """

    def __init__(
        self,
        load: Callable[[], KeyPair],
        entropy: Entropy,
        wall_s: Callable[[], float],
        ask: AskAgent,
        map_summaries: MapSummaries = map,
        sleep: Callable[[float], object] | None = None,
    ) -> None:
        self._agent = LocalAgent(ask)
        self._signer = Signer(self._agent, load, entropy, wall_s)
        self._router = Router(self._agent, self._signer, sleep)
        self._listings = Listings(self._signer, map_summaries, wall_s)

    def credential(self, name: str) -> str:
        return self._signer.credential(name)

    def shared_credential(self, name: str) -> SharedCredential:
        return self._signer.shared_credential(name)

    def command(self, operation: Operation[Reply, Item], arguments: Mapping[str, Any]) -> Iterator[Reply | Item | Gap]:
        """Run a command on a node that can handle it, and yield the response items."""
        return self._items(operation, arguments)

    def _items(self, operation: Operation, arguments: Mapping[str, Any]) -> Iterator[Any]:
        name = _name_in(operation, arguments)
        if operation is ops.PS:
            yield self._listings.deployments(self._agent.call(ops.PS, arguments))
        elif operation is ops.DOCTOR:
            yield self._listings.doctor(self._agent.call(ops.DOCTOR, arguments))
        elif operation is ops.DRAIN:
            yield from map(self._listings.drain, self._router.to_cluster(ops.DRAIN, arguments))
        elif not name:
            yield from self._router.to_cluster(operation, arguments)
        elif operation is ops.DEPLOY:
            from gary.core.client.deploy_steps import deploy_unresolved

            yield deploy_unresolved(self._router, name, arguments)
        elif operation is ops.PURGE:
            yield from self._router.to_backups(name, operation, arguments)
        else:
            listed = self._listings.take_place(name) if operation in _AFTER_LISTINGS else None
            yield from self._router.to_deployment(name, operation, arguments, listed)

    def deploy(self, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> DeployReply:
        """Deploy an application with pinned ``images``, which the reply lists. ``command`` would not pin them."""
        from gary.core.client.deploy_steps import deploy

        return deploy(self._router, _name_in(ops.DEPLOY, arguments), arguments, cargo)

    def prepare_run(self, service: str, spec: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, object]:
        """Give the images and files of ``spec`` to the node that will run ``service``, which is not deployed.

        Return the ``spec`` and ``node`` arguments for ``run``.
        """
        from gary.core.client.deploy_steps import prepare_run

        return prepare_run(self._router, _name_in(ops.DEPLOY, {"spec": spec}), service, spec, cargo)

    def use_backups(
        self, operation: Operation[Reply, Item], name: str, arguments: Mapping[str, Any]
    ) -> Iterator[Reply | Item | Gap]:
        """Run an operation that reads the backups of ``name``, which need not exist, and yield the response items."""
        if "spec" in arguments:
            from gary.core.client.deploy_steps import prepare_restore

            arguments = prepare_restore(self._router, name, arguments)
        yield from self._router.to_backups(name, operation, arguments)


def _name_in(operation: Operation, arguments: Mapping[str, Any]) -> str:
    """Return the name of the deployment that a command applies to, or an empty string if there is none."""
    if operation is not ops.DEPLOY:
        return str(arguments.get("app") or "")
    spec = arguments.get("spec")
    return str(spec.get("name") or "") if isinstance(spec, Mapping) else ""
