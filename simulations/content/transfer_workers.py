"""Simulate image pulls, blob transfers between nodes, and mount preparation for all hosts of a cluster.

Each operation is a generator that yields the virtual time to wait. It is cancelled when the requesting agent exits.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from gary.core.images.io_requests import (
    CountUnpacked,
    Fetch,
    Find,
    GuardFiles,
    IdentifyImage,
    InspectImage,
    IssueTicket,
    Keep,
    KeepFiles,
    OfferContainer,
    PrepareMounts,
    Presence,
    Pull,
    QueryRegistry,
    RevokeTickets,
)
from gary.core.io.base import IoRequest
from gary.core.io.data_requests import KeepCopies
from gary.core.io.io_requests import IoFailure
from gary.core.io.project_requests import InspectData, SurveyEngine
from gary.core.io.upload_requests import InspectedUpload, InspectUpload, ListUpload
from gary.core.volumes.path_search import NETWORK, OTHER, Search, SearchShared, trail
from gary.model.identity import DeploymentId
from gary.runtime.errors import ImageMissing, RuntimeFailure
from gary.spec import Mount, Pin, Service
from gary.spec.host_data import UNKNOWN
from gary.transfer.base import Blob, Content, Image, Source, Ticket
from simulations.clock import Clock
from simulations.content import surveys
from simulations.content.backup_repositories import BackupRepositories
from simulations.content.created_data import CreatedDataHandlers
from simulations.content.data_copies import DataCopies, Steps
from simulations.content.drill_data import DrillData
from simulations.content.fence_workers import FenceWorkers
from simulations.content.host_content import Permit
from simulations.content.images import ContentFailed, Registry, variant_of
from simulations.content.snapshot_stores import SnapshotStores
from simulations.host import Host
from simulations.network import SILENT, Network

PORT: Final = 7948
ANSWER_S: Final = 0.002
STEP_S: Final = 0.05
"""The interval at which a simulated transfer advances."""
SILENCE_S_MAX: Final = 10.0
REGISTRY_WAIT_S: Final = 15.0
ENGINE_WAIT_S: Final = 30.0
"""The timeouts for an unresponsive transfer source, registry and container engine."""
ENGINE_BYTES_PER_S: Final = 200e6


class TransferWorkers:
    """Simulates the image and file operations of all hosts.

    ``bytes_per_s`` is a host's total upload bandwidth, unless its link is slower. ``is_used`` becomes true once any
    agent requests content.
    """

    def __init__(self, clock: Clock, network: Network, counters: defaultdict[str, int]) -> None:
        self.registry = Registry()
        self.copies = DataCopies(clock, network, counters, self._engine)
        self.backups = BackupRepositories(clock, self.registry)
        self.fences = FenceWorkers(clock, counters)
        self.stores = SnapshotStores(clock, network, counters)
        self.bytes_per_s = 100e6
        self.drills = DrillData(clock, self._engine)
        self.is_used = False
        self._clock = clock
        self._network = network
        self._counters = counters
        self._watching_removals: list[Callable[[Host, set[str]], None]] = []
        self._issuers: dict[str, Host] = {}
        self._tags: set[str] = set()
        self._readers: Counter[Host] = Counter()
        self._watching: list[Callable[[Host, Host, DeploymentId, Blob], None]] = []
        self._handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            InspectImage: self._inspect_image,
            IdentifyImage: self._identify_image,
            QueryRegistry: self._query_registry,
            Pull: self._pull,
            Find: self._find,
            IssueTicket: self._issue,
            OfferContainer: self._offer_container,
            RevokeTickets: self._revoke,
            Fetch: self._fetch,
            Keep: self._keep,
            PrepareMounts: self._prepare_mounts,
            CountUnpacked: self._count_unpacked,
            GuardFiles: self._guard_files,
            KeepFiles: self._keep_files,
            InspectUpload: self._inspect_upload,
            ListUpload: self._list_upload,
            Search: self._search,
            SearchShared: self._search_shared,
            SurveyEngine: surveys.survey_engine,
            InspectData: surveys.inspect_data,
            **self.copies.handlers,
            **self.backups.handlers,
            **self.drills.handlers,
            **CreatedDataHandlers(clock, self._engine).handlers,
            **self.stores.handlers,
            **self.fences.handlers,
        }

    def give(self, host: Host, name: str, pin: Pin) -> None:
        """Simulate a user building or pulling an image on ``host``: its platform's variant, or else the first one."""
        self._tags.add(name)
        host.content_store.tag(name, variant_of(pin, host.platform) or pin.variants[0], pin.digest)

    def holders(self, hosts: Sequence[Host], id: str) -> list[Host]:
        """Return the ``hosts`` that have all or part of the content ``id``, in their engine or their blob store."""
        return [
            h for h in hosts if id in h.content_store.loaded or any(id == other for _, other in h.content_store.stored)
        ]

    def watch_removals(self, see: Callable[[Host, set[str]], None]) -> None:
        """Call ``see(host, paths)`` each time a host has removed prepared files."""
        self._watching_removals.append(see)

    def watch(self, see: Callable[[Host, Host, DeploymentId, Blob], None]) -> None:
        """Call ``see(sender, receiver, deployment, blob)`` at each step of a transfer between nodes."""
        self._watching.append(see)

    def answers(self, question: IoRequest[Any]) -> bool:
        return type(question) in self._handlers

    def ask(self, host: Host, question: IoRequest[Any], on_done: Callable[[object], None]) -> None:
        """Start an IO request, and call ``on_done`` with the result or an ``IoFailure`` when it finishes."""
        self.is_used |= not isinstance(question, Keep | KeepFiles | KeepCopies | SurveyEngine | InspectData)
        self._advance(host, host.life, self._handlers[type(question)](host, question), on_done)

    def upload(self, host: Host, ticket: Ticket, content: Content, on_done: Callable[[object], None]) -> None:
        """Upload ``content`` from ``host`` to the node that issued ``ticket``, and pass the outcome to ``on_done``."""
        self._advance(host, host.life, self._upload(host, ticket, content), on_done)

    def image_for(self, host: Host, service: Service) -> str:
        """Return the ID of the image that a new container would run, or "" if it is undeclared. Raises
        ``ImageMissing``.
        """
        name, content_store = service.image, host.content_store
        if service.pin is not None:
            id = self.registry.identify(Image(name, service.pin, service.platform or host.platform)).digest
            if id not in content_store.loaded:
                raise ImageMissing(name, "the pinned image is not loaded")
            return id
        if name not in self._tags and name not in self.registry.tags:
            return ""
        if name not in content_store.tags:
            try:
                pin = self.registry.resolve(name, None)
                content_store.tag(name, self.registry.serve(Image(name, pin, host.platform), None), pin.digest)
            except ContentFailed as error:
                raise ImageMissing(name, str(error)) from error
        return content_store.tags[name].variants[0].id

    def _advance(self, host: Host, life: int, steps: Steps[object], on_done: Callable[[object], None]) -> None:
        if host.life != life:
            steps.close()
            on_done(IoFailure("the agent has exited"))
            return
        try:
            self._clock.after(next(steps), self._advance, host, life, steps, on_done)
        except StopIteration as end:
            on_done(end.value)
        except ContentFailed as error:
            on_done(IoFailure(str(error)))

    # Container engines and the registry

    def _engine(self, host: Host, size_bytes: int = 0) -> Steps[None]:
        """Wait while the container engine processes ``size_bytes``. Raises ``ContentFailed`` if it is down or times
        out.
        """
        yield ANSWER_S + host.timing.engine_late_s + size_bytes / ENGINE_BYTES_PER_S
        end = self._clock.now + ENGINE_WAIT_S
        while host.engine_hangs:
            if self._clock.now >= end:
                raise ContentFailed(f"the docker engine does not answer: no answer within {ENGINE_WAIT_S:g} s")
            yield STEP_S
        try:
            host.engine.capacity(self._clock.now)
        except RuntimeFailure as error:
            raise ContentFailed(str(error)) from error

    def _reach_registry(self, host: Host) -> Steps[None]:
        yield from self._engine(host)
        if self.registry.is_down or self.registry.is_silent:
            self._counters["registry_failed"] += 1
        if self.registry.is_silent:
            yield REGISTRY_WAIT_S

    def _inspect_image(self, host: Host, question: InspectImage) -> Steps[Pin | None]:
        yield from self._engine(host)
        pin = host.content_store.tags.get(question.name)
        return pin and replace(pin, volumes=self.registry.volumes.get(question.name, ()))

    def _identify_image(self, host: Host, question: IdentifyImage) -> Steps[Pin | None]:
        yield from self._engine(host)
        content = host.content_store
        pin = content.of_users.get(question.id) if question.id in content.loaded else None
        return pin and replace(pin, volumes=self.registry.volumes.get(question.repository, ()))

    def _query_registry(self, host: Host, question: QueryRegistry) -> Steps[Pin]:
        yield from self._reach_registry(host)
        return self.registry.resolve(question.name, question.login)

    def _pull(self, host: Host, question: Pull) -> Steps[Pin]:
        image = question.image
        yield from self._reach_registry(host)
        variant = self.registry.serve(image, question.login)
        if variant.id not in host.content_store.loaded:
            yield variant.size_bytes / self.registry.bytes_per_s
            yield from self._reach_registry(host)
            self.registry.serve(image, question.login)
            self._require_disk_space(host)
            self._counters["images_pulled"] += 1
        host.content_store.bring(question.deployment, variant.id)
        variants = tuple(variant if v.platform == image.platform else v for v in image.pin.variants)
        return replace(image.pin, variants=variants, volumes=self.registry.volumes.get(image.name, ()))

    # Blob stores

    def _find(self, host: Host, question: Find) -> Steps[Presence]:
        if isinstance(question.content, Image):
            yield from self._engine(host)
        yield ANSWER_S
        blob, content_store = self.registry.identify(question.content), host.content_store
        stored_bytes = content_store.stored.get((question.deployment, blob.digest), 0)
        return Presence(
            blob.digest in content_store.loaded, content_store.is_stored(question.deployment, blob), stored_bytes
        )

    def _issue(self, host: Host, question: IssueTicket) -> Steps[Ticket]:
        self._counters["tickets"] += 1
        ticket = Ticket(PORT, host.name.encode().hex().zfill(64), f"{self._counters['tickets']:064x}")
        self._issuers[ticket.certificate] = host
        ids = self._ids(question.contents)
        host.content_store.permits[ticket.secret] = Permit(
            question.deployment, ids, question.to_upload, host.life, question.owner
        )
        yield STEP_S
        return ticket

    def _offer_container(self, host: Host, question: OfferContainer) -> Steps[Ticket]:
        """Issue a ticket that permits no content. The streams themselves are not simulated."""
        return self._issue(host, IssueTicket(question.deployment, (), owner=question.owner))

    def _revoke(self, host: Host, question: RevokeTickets) -> Steps[None]:
        permits = host.content_store.permits
        for secret, permit in list(permits.items()):
            if (permit.deployment, permit.owner) == (question.deployment, question.owner):
                del permits[secret]
        offers = host.data.offers
        for secret, (offer, _) in list(offers.items()):
            if (offer.owner.deployment, offer.ticket_owner) == (question.deployment, question.owner):
                del offers[secret]
        for secret, (snapshot, _) in list(host.data.snapshot_offers.items()):
            if (snapshot.store.deployment, snapshot.ticket_owner) == (question.deployment, question.owner):
                del host.data.snapshot_offers[secret]
        yield ANSWER_S

    def _keep(self, host: Host, question: Keep) -> Steps[None]:
        needed = {id: None if contents is None else self._ids(contents) for id, contents in question.needed.items()}
        host.content_store.keep(needed, [container.id for container in host.engine.present(self._clock.now)])
        yield ANSWER_S

    def _ids(self, contents: Sequence[Content]) -> frozenset[str]:
        return frozenset(self.registry.identify(content).digest for content in contents)

    def _require_disk_space(self, host: Host) -> None:
        if host.storage.failing is not None:
            self._counters["content_without_room"] += 1
            raise ContentFailed("no space left on device")

    # Files

    def _prepare_mounts(self, host: Host, question: PrepareMounts) -> Steps[tuple[Mount, ...]]:
        yield ANSWER_S
        self._counters["files_laid"] += 1
        paths = partial(host.imprints_for, question.replicated)
        return host.files.prepare_mounts(question, host.content_store, paths, has_room=host.storage.failing is None)

    def _count_unpacked(self, host: Host, question: CountUnpacked) -> Steps[dict[str, int]]:
        """Report no unpacking progress, because simulated archives are unpacked in one step."""
        yield ANSWER_S
        return {}

    def _guard_files(self, host: Host, question: GuardFiles) -> Steps[None]:
        """Only take time, because simulated files have no permissions to restrict."""
        yield ANSWER_S

    def _keep_files(self, host: Host, question: KeepFiles) -> Steps[None]:
        yield ANSWER_S
        containers = [container.labels for container in host.engine.present(self._clock.now)]
        if removed := host.files.keep(question.needed, containers):
            for see in self._watching_removals:
                see(host, removed)

    def _inspect_upload(self, host: Host, question: InspectUpload) -> Steps[InspectedUpload]:
        yield ANSWER_S
        places = (*(tree.imprints for tree in map(host.data.live, question.stores) if tree), host.files.own)
        found = next((each[question.path.source] for each in places if question.path.source in each), "")
        return InspectedUpload(found if found in ("", UNKNOWN, *question.versions) else OTHER)

    def _list_upload(self, host: Host, question: ListUpload) -> Steps[dict[str, str]]:
        yield ANSWER_S
        # A simulated archive can have the mode of its root as its data.
        if not (data := question.payload.data or b"").isdigit():
            raise ContentFailed("a simulated archive has no files")
        return {".": f" {data.decode()}"}

    def _search(self, host: Host, question: Search) -> Steps[tuple[str, ...]]:
        yield ANSWER_S
        found = {trail(question.salt, path): imprint for path, imprint in host.files.own.items()}
        return tuple(found.get(sought.trail, "") for sought in question.sought)

    def _search_shared(self, host: Host, question: SearchShared) -> Steps[tuple[str, ...]]:
        yield ANSWER_S
        points = {trail(question.salt, path)[-1] for path in host.files.network_mounts}
        return tuple("" if points.isdisjoint(sought.trail) else NETWORK for sought in question.sought)

    # Transfers

    def _fetch(self, host: Host, question: Fetch) -> Steps[None]:
        blob, content_store = self.registry.identify(question.content), host.content_store
        key = question.deployment, blob.digest
        content_store.stored.setdefault(key, 0)
        yield STEP_S
        if not content_store.has(question.deployment, blob) and not question.sources:
            content_store.adopt(question.deployment, blob)
        if not content_store.has(question.deployment, blob):
            yield from self._fetch_from_any(host, question, blob)
        elif not content_store.is_stored(question.deployment, blob):
            yield from self._engine(host, blob.size_bytes)
            self._store(host, key, blob.size_bytes)
        if question.loads and isinstance(question.content, Image) and blob.digest not in content_store.loaded:
            yield from self._engine(host, blob.size_bytes)
            self._store(host, key, blob.size_bytes)
            content_store.bring(*key)

    def _fetch_from_any(self, host: Host, question: Fetch, blob: Blob) -> Steps[None]:
        failures = []
        for source in question.sources:
            try:
                yield from self._fetch_from(host, source, question.deployment, blob)
            except ContentFailed as error:
                self._counters["transfers_broken"] += 1
                failures.append(f"{source.name}: {error}")
            else:
                return
        raise ContentFailed(
            "; ".join(failures) or "the content is not on this host, and no other host is known to have it"
        )

    def _fetch_from(self, host: Host, source: Source, deployment: DeploymentId, blob: Blob) -> Steps[None]:
        sender, key = self._issuer(source.ticket), (deployment, blob.digest)
        if source.host != sender.address.rpartition(":")[0]:
            raise ContentFailed("the peer's certificate does not match the transfer ticket")

        def offered_bytes() -> int:
            if _permit(sender, source.ticket, blob, to_upload=False).deployment != deployment:
                raise ContentFailed("the peer rejected the transfer ticket")
            if sender.content_store.damages:
                self._counters["content_damaged"] += 1
                raise ContentFailed("the received data does not match its digest")
            for see in self._watching:
                see(sender, host, deployment, blob)
            is_exported = blob.digest in sender.content_store.loaded and not (
                sender.engine.is_down or sender.engine_hangs
            )
            return blob.size_bytes if is_exported else sender.content_store.stored.get(key, 0)

        yield from self._transfer(sender, host, deployment, blob, offered_bytes)
        self._counters["transfers"] += 1

    def _upload(self, host: Host, ticket: Ticket, content: Content) -> Steps[None]:
        yield ANSWER_S
        receiver, blob = self._issuer(ticket), self.registry.identify(content)
        deployment = _permit(receiver, ticket, blob, to_upload=True).deployment
        receiver.content_store.stored.setdefault((deployment, blob.digest), 0)

        def offered_bytes() -> int:
            _permit(receiver, ticket, blob, to_upload=True)
            return blob.size_bytes

        yield from self._transfer(host, receiver, deployment, blob, offered_bytes)
        self._counters["uploads"] += 1

    def _issuer(self, ticket: Ticket) -> Host:
        if ticket.certificate not in self._issuers:
            raise ContentFailed("the peer's certificate does not match the transfer ticket")
        return self._issuers[ticket.certificate]

    def _transfer(
        self, sender: Host, receiver: Host, deployment: DeploymentId, blob: Blob, offered_bytes: Callable[[], int]
    ) -> Steps[None]:
        """Transfer a blob, resuming from the bytes that ``receiver`` has, limited by the link and by what ``sender``
        has.
        """
        key, progressed_at = (deployment, blob.digest), self._clock.now
        self._readers[sender] += 1
        try:
            while not receiver.content_store.is_stored(deployment, blob):
                yield STEP_S
                had = receiver.content_store.stored.get(key, 0)
                step = self._step_bytes(sender, receiver)
                has = min(had + step, offered_bytes()) if step else had
                if has > had:
                    self._store(receiver, key, has)
                    self._counters["content_bytes"] += has - had
                    progressed_at = self._clock.now
                elif self._clock.now >= progressed_at + SILENCE_S_MAX:
                    raise ContentFailed(f"the transfer received no data for {SILENCE_S_MAX:g} s")
        finally:
            self._readers[sender] -= 1

    def _step_bytes(self, sender: Host, receiver: Host) -> int:
        connect_error = self._network.connect_error
        reason = connect_error(receiver.address, sender.address) or connect_error(sender.address, receiver.address)
        if reason == SILENT:
            return 0
        if reason:
            raise ContentFailed(reason)
        link = self._network.link_between(sender.address, receiver.address)
        bytes_per_s = min(self.bytes_per_s, link.bytes_per_s or self.bytes_per_s) * (1.0 - link.loss)
        return int(bytes_per_s * STEP_S / self._readers[sender])

    def _store(self, host: Host, key: tuple[DeploymentId, str], size_bytes: int) -> None:
        if key not in host.content_store.stored:
            raise ContentFailed("the content is no longer needed")
        self._require_disk_space(host)
        host.content_store.stored[key] = size_bytes


def _permit(issuer: Host, ticket: Ticket, blob: Blob, *, to_upload: bool) -> Permit:
    permit = issuer.content_store.permits.get(ticket.secret)
    if permit is None or (permit.life, permit.to_upload) != (issuer.life, to_upload) or blob.digest not in permit.ids:
        raise ContentFailed("the peer rejected the transfer ticket")
    return permit
