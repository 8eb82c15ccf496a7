"""Tell the members what this node has found wrong with a deployment's data, certificates, networks or secrets."""

from __future__ import annotations

from collections.abc import Collection
from functools import cached_property
from typing import TYPE_CHECKING

from gary.core.deployments.backups.restores import missing_files
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.missing_networks import MissingNetworks
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.model.identity import DeploymentId
from gary.spec import RuntimeName
from gary.spec.domains import https_domains

if TYPE_CHECKING:
    from gary.core.deployments.containers.outside_writes import OutsideWrites
    from gary.core.deployments.networks.https.certificate_watch import CertificateWatch
    from gary.core.deployments.status.refused_secrets import RefusedSecrets


class FindingPublisher:
    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore, sync: DocumentSync) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._networks = MissingNetworks(id, here)
        self._certificates: CertificateWatch | None = None

    def publish(self, of_gate: Collection[DataFinding], wake_up: WakeUp) -> None:
        """Write this node's findings to the document, if they have changed. Compose has the data of a take-over."""
        here, state = self._node, self._store.state
        if state.take_over:
            return
        published = {each for each in state.data_findings if each.node == here.node}
        restoring = missing_files(state, here.node) if of_gate else ()
        findings = {each for each in of_gate if each.slot not in restoring}
        findings |= _second_instances(self._id, here, state, published)
        if state.groups:
            findings |= self._outside_writes.advance(state, published)
        findings |= self._of_certificates(state, published, wake_up)
        findings |= self._networks.advance(state, published, wake_up)
        findings |= self._of_secrets(state, published, wake_up) if state.secrets else set()
        if published != findings:
            draft = self._store.document.draft()
            draft.record_findings(sorted(findings))
            self._sync.write(draft, here.clock.now)

    def _of_certificates(self, state: State, published: set[DataFinding], wake_up: WakeUp) -> set[DataFinding]:
        if self._certificates is None and state.network.shared and state.spec and any(https_domains(state.spec)):
            from gary.core.deployments.networks.https.certificate_watch import CertificateWatch

            self._certificates = CertificateWatch(self._id, self._node)
        return self._certificates.advance(state, published, wake_up) if self._certificates else set()

    def _of_secrets(self, state: State, published: set[DataFinding], wake_up: WakeUp) -> set[DataFinding]:
        values = self._node.secrets.values_for(state)
        newer = {name: each for name, each in values.items() if each.generation.order > state.secrets[name].order}
        return self._refused_secrets.advance(state, newer, published, wake_up) if newer else set()

    @cached_property
    def _refused_secrets(self) -> RefusedSecrets:
        from gary.core.deployments.status.refused_secrets import RefusedSecrets

        return RefusedSecrets(self._id, self._node)

    @cached_property
    def _outside_writes(self) -> OutsideWrites:
        from gary.core.deployments.containers.outside_writes import OutsideWrites

        return OutsideWrites(self._id, self._node)


def _second_instances(
    id: DeploymentId, here: MemberNode, state: State, published: set[DataFinding]
) -> set[DataFinding]:
    others = here.engines.other_writers
    if others is None or here.engines.away_since(RuntimeName.DOCKER) is not None:
        return {each for each in published if each.is_about_instance}
    if not others:
        return set()
    from gary.core.deployments.containers.second_instances import second_instances

    return second_instances(state, here.node, here.engines.containers(id), others)
