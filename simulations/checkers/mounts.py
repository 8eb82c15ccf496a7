"""Check that containers get the secrets, configs and files that belong to their version of the deployment."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.io.effects import Effect, StartContainer
from gary.model.identity import service_of
from gary.runtime.base import Labels, StartRequest
from gary.spec import Mount, Payload, Service
from gary.spec.external import PREFIX, external_files
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.cluster import Cluster
from simulations.host import Host


class Mounts(Checker):
    """Compares the mounts that a container should have with the files that it really gets.

    The expected mounts are read from the document when the start is requested. The real files are read from the
    container's mount paths when it starts.
    """

    name = "mounts"
    about = "containers start with the right version of every mounted file, and keep those files while they run"
    watches = (StartContainer,)

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster
        self._expected: dict[Labels, Service] = {}
        cluster.driver.watch_starts(self._started)
        cluster.transfer_service.watch_removals(self._removed)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, StartContainer):
            self._expect(host, effect.request.labels)

    def _expect(self, host: Host, labels: Labels) -> None:
        assert host.agent is not None
        deployment = host.agent.deployments.get(labels.deployment)
        for generation, spec in deployment.state.specs.items() if deployment else ():
            service = spec.service(service_of(labels.slot))
            if str(generation) == labels.generation and service and (service.files or service.mounts):
                self._expected[labels] = service

    def _started(self, host: Host, request: StartRequest) -> None:
        service = self._expected.get(request.labels)
        if service is None:
            return
        (id,) = (
            container.id for container in host.engine.present(self._cluster.clock.now) if container.name == request.name
        )
        for what in self._flaws(host, request, service, host.files.mounted.get(id, ())):
            self.found(self._cluster, f"{host.name} started {request.labels.slot} {what}")

    def _removed(self, host: Host, paths: set[str]) -> None:
        now = self._cluster.clock.now
        living = host.engine.living(now)
        for container in host.engine.present(now):
            for mount in host.files.mounted.get(container.id, ()) if container.id in living else ():
                if mount.source in paths:
                    self.found(
                        self._cluster,
                        (
                            f"{host.name} removed the file mounted at {mount.target} while {container.labels.slot} "
                            "was running"
                        ),
                    )

    def _flaws(self, host: Host, request: StartRequest, service: Service, mounts: tuple[Mount, ...]) -> Iterator[str]:
        sources = {mount.target: mount.source for mount in mounts}
        wanted: dict[str, Payload | None] = {file.target: file.payload for file in service.files}
        wanted |= {mount.target: mount.payload for mount in service.mounts if mount.read_only and mount.payload}
        for target, payload in wanted.items():
            laid = host.files.laid.get(sources.get(target, ""))
            if laid is None or payload is None:
                yield f"without {target}"
            elif laid.digest != payload.digest:
                yield f"with the wrong version of {target}"
        for mount in service.mounts:
            if (
                mount.payload
                and not mount.read_only
                and sources.get(mount.target) not in host.imprints_for(request, mount.source)
            ):
                yield f"without {mount.target}"


class SecretValues(Checker):
    """Checks that changed external secrets reach applications. A rolled-back application keeps the old value."""

    name = "uptake"
    about = "applications have the current values of their external secrets"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        states = {state.name: state for by_host in states_by_deployment(cluster).values() for state in by_host.values()}
        for name, state in states.items():
            for file in external_files(state.spec) if state.spec and not state.updates.rolled_back else ():
                secret = states.get(PREFIX + file.external)
                if secret and secret.spec and secret.spec.value != file.payload:
                    yield f"{name} does not have the current value of the external secret {file.external}"
