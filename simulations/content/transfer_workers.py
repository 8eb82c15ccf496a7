"""What engines and couriers do about content, on all hosts of a cluster.

Whatever takes time is a generator that yields how long it waits. It ends with the agent that has asked.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import Any, Final, TypeVar

from gary.core.content.io_requests import (
    CountUnpacked,
    Fetch,
    Find,
    GuardFiles,
    InspectImage,
    IssueTicket,
    Keep,
    KeepFiles,
    PrepareMounts,
    Presence,
    Pull,
    QueryRegistry,
)
from gary.core.io_requests import IoFailure, IoRequest
from gary.core.path_search import Search, trail
from gary.identity import DeploymentId
from gary.runtime.errors import ImageMissing, RuntimeFailure
from gary.spec import Mount, Pin, Service
from gary.transfer.base import Blob, Content, Image, Source, Ticket
from simulations.clock import Clock
from simulations.content.host_content import Permit
from simulations.content.images import ContentFailed, Registry, variant_of
from simulations.host import Host
from simulations.network import SILENT, Network

PORT: Final = 7948
ANSWER_S: Final = 0.002
STEP_S: Final = 0.05
"""So often a transfer sees how far it has come."""
SILENCE_S_MAX: Final = 10.0
REGISTRY_WAIT_S: Final = 15.0
ENGINE_WAIT_S: Final = 30.0
"""So long a source, a registry and an engine may say nothing."""
ENGINE_BYTES_PER_S: Final = 200e6

T = TypeVar("T")
Steps = Generator[float, None, T]


class TransferWorkers:
    """``bytes_per_s``: what a host sends to all who fetch there together, unless its link is narrower.

    ``is_used``: some agent has looked for content.
    """

    def __init__(self, clock: Clock, network: Network, counters: defaultdict[str, int]) -> None:
        self.registry = Registry()
        self.bytes_per_s = 100e6
        self.is_used = False
        self._clock = clock
        self._network = network
        self._counters = counters
        self._watching_removals: list[Callable[[Host, set[str]], None]] = []
        self._issuers: dict[str, Host] = {}
        self._tags: set[str] = set()
        self._readers: Counter[Host] = Counter()
        self._watching: list[Callable[[Host, Host, DeploymentId, Blob], None]] = []
        self._answering: dict[type, Callable[[Host, Any], Steps[object]]] = {
            InspectImage: self._look,
            QueryRegistry: self._ask_registry,
            Pull: self._pull,
            Find: self._find,
            IssueTicket: self._issue,
            Fetch: self._fetch,
            Keep: self._keep,
            PrepareMounts: self._lay_down,
            CountUnpacked: self._count_unpacked,
            GuardFiles: self._guard_files,
            KeepFiles: self._keep_files,
            Search: self._search,
        }

    def give(self, host: Host, name: str, pin: Pin) -> None:
        """A user builds or pulls it on ``host``: the variant of that host, or else the first."""
        self._tags.add(name)
        host.holdings.tag(name, variant_of(pin, host.platform) or pin.variants[0], pin.digest)

    def holders(self, hosts: Sequence[Host], id: str) -> list[Host]:
        """Those of ``hosts`` that have anything of it, in their engines or stores."""
        return [h for h in hosts if id in h.holdings.loaded or any(id == other for _, other in h.holdings.stored)]

    def watch_removals(self, see: Callable[[Host, set[str]], None]) -> None:
        """Call ``see(host, paths)`` each time a host has removed prepared files."""
        self._watching_removals.append(see)

    def watch(self, see: Callable[[Host, Host, DeploymentId, Blob], None]) -> None:
        """``see`` sender, receiver and content, at each step of a transfer between nodes."""
        self._watching.append(see)

    def answers(self, question: IoRequest[Any]) -> bool:
        return type(question) in self._answering

    def ask(self, host: Host, question: IoRequest[Any], tell: Callable[[object], None]) -> None:
        """``tell`` the answer or ``IoFailure``, in time."""
        self.is_used |= not isinstance(question, Keep | KeepFiles)
        self._go_on(host, host.life, self._answering[type(question)](host, question), tell)

    def upload(self, host: Host, ticket: Ticket, content: Content, tell: Callable[[object], None]) -> None:
        """An operator at ``host`` brings ``content`` to whoever has issued ``ticket``. ``tell``: as of ``ask``."""
        self._go_on(host, host.life, self._upload(host, ticket, content), tell)

    def image_for(self, host: Host, service: Service) -> str:
        """The id of what a new container would run; empty if nobody has declared it. Raises ``ImageMissing``."""
        name, holdings = service.image, host.holdings
        if service.pin is not None:
            id = self.registry.identify(Image(name, service.pin, host.platform)).digest
            if id not in holdings.loaded:
                raise ImageMissing(name, "it is pinned, and not loaded")
            return id
        if name not in self._tags and name not in self.registry.tags:
            return ""
        if name not in holdings.tags:
            try:
                pin = self.registry.resolve(name, None)
                holdings.tag(name, self.registry.serve(Image(name, pin, host.platform), None), pin.digest)
            except ContentFailed as error:
                raise ImageMissing(name, str(error)) from error
        return holdings.tags[name].variants[0].id

    def _go_on(self, host: Host, life: int, steps: Steps[object], tell: Callable[[object], None]) -> None:
        if host.life != life:
            steps.close()
            tell(IoFailure("the agent has ended"))
            return
        try:
            self._clock.after(next(steps), self._go_on, host, life, steps, tell)
        except StopIteration as end:
            tell(end.value)
        except ContentFailed as error:
            tell(IoFailure(str(error)))

    # Engines and the registry

    def _engine(self, host: Host, size_bytes: int = 0) -> Steps[None]:
        """The engine does something with so many bytes."""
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

    def _look(self, host: Host, question: InspectImage) -> Steps[Pin | None]:
        yield from self._engine(host)
        return host.holdings.tags.get(question.name)

    def _ask_registry(self, host: Host, question: QueryRegistry) -> Steps[Pin]:
        yield from self._reach_registry(host)
        return self.registry.resolve(question.name, question.login)

    def _pull(self, host: Host, question: Pull) -> Steps[Pin]:
        image = question.image
        yield from self._reach_registry(host)
        variant = self.registry.serve(image, question.login)
        if variant.id not in host.holdings.loaded:
            yield variant.size_bytes / self.registry.bytes_per_s
            yield from self._reach_registry(host)
            self.registry.serve(image, question.login)
            self._need_room(host)
            self._counters["images_pulled"] += 1
        host.holdings.bring(question.deployment, variant.id)
        return replace(
            image.pin, variants=tuple(variant if v.platform == image.platform else v for v in image.pin.variants)
        )

    # Stores

    def _find(self, host: Host, question: Find) -> Steps[Presence]:
        if isinstance(question.content, Image):
            yield from self._engine(host)
        yield ANSWER_S
        blob, holdings = self.registry.identify(question.content), host.holdings
        stored_bytes = holdings.stored.get((question.deployment, blob.digest), 0)
        return Presence(blob.digest in holdings.loaded, holdings.is_stored(question.deployment, blob), stored_bytes)

    def _issue(self, host: Host, question: IssueTicket) -> Steps[Ticket]:
        self._counters["tickets"] += 1
        ticket = Ticket(PORT, host.name.encode().hex().zfill(64), f"{self._counters['tickets']:064x}")
        self._issuers[ticket.certificate] = host
        ids = self._ids(question.contents)
        host.holdings.permits[ticket.secret] = Permit(question.deployment, ids, question.to_upload, host.life)
        yield STEP_S
        return ticket

    def _keep(self, host: Host, question: Keep) -> Steps[None]:
        needed = {id: None if contents is None else self._ids(contents) for id, contents in question.needed.items()}
        host.holdings.keep(needed, [container.id for container in host.engine.present(self._clock.now)])
        yield ANSWER_S

    def _ids(self, contents: Sequence[Content]) -> frozenset[str]:
        return frozenset(self.registry.identify(content).digest for content in contents)

    def _need_room(self, host: Host) -> None:
        if host.storage.failing is not None:
            self._counters["content_without_room"] += 1
            raise ContentFailed("no space left on device")

    # Files

    def _lay_down(self, host: Host, question: PrepareMounts) -> Steps[tuple[Mount, ...]]:
        yield ANSWER_S
        self._counters["files_laid"] += 1
        return host.files.lay_down(question, host.holdings, has_room=host.storage.failing is None)

    def _count_unpacked(self, host: Host, question: CountUnpacked) -> Steps[dict[str, int]]:
        """Virtual archives are unpacked in one step."""
        yield ANSWER_S
        return {}

    def _guard_files(self, host: Host, question: GuardFiles) -> Steps[None]:
        """Virtual files have no modes."""
        yield ANSWER_S

    def _keep_files(self, host: Host, question: KeepFiles) -> Steps[None]:
        yield ANSWER_S
        containers = [container.labels for container in host.engine.present(self._clock.now)]
        if removed := host.files.keep(question.needed, containers):
            for see in self._watching_removals:
                see(host, removed)

    def _search(self, host: Host, question: Search) -> Steps[tuple[str, ...]]:
        yield ANSWER_S
        found = {trail(question.salt, path): imprint for path, imprint in host.files.own.items()}
        return tuple(found.get(one.trail, "") for one in question.sought)

    # Transfers

    def _fetch(self, host: Host, question: Fetch) -> Steps[None]:
        blob, holdings = self.registry.identify(question.content), host.holdings
        key = question.deployment, blob.digest
        holdings.stored.setdefault(key, 0)
        yield STEP_S
        if not holdings.has(question.deployment, blob):
            yield from self._fetch_from_any(host, question, blob)
        elif not holdings.is_stored(question.deployment, blob):
            yield from self._engine(host, blob.size_bytes)
            self._store(host, key, blob.size_bytes)
        if question.loads and isinstance(question.content, Image) and blob.digest not in holdings.loaded:
            yield from self._engine(host, blob.size_bytes)
            self._store(host, key, blob.size_bytes)
            holdings.bring(*key)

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
        raise ContentFailed("; ".join(failures) or "it is not on this host, and no other is known to have it")

    def _fetch_from(self, host: Host, source: Source, deployment: DeploymentId, blob: Blob) -> Steps[None]:
        sender, key = self._issuer(source.ticket), (deployment, blob.digest)
        if source.host != sender.address.rpartition(":")[0]:
            raise ContentFailed("its certificate is not that of the ticket")

        def offered_bytes() -> int:
            if _permit(sender, source.ticket, blob, to_upload=False).deployment != deployment:
                raise ContentFailed("the ticket is refused")
            if sender.holdings.damages:
                self._counters["content_damaged"] += 1
                raise ContentFailed("what it has sent is damaged")
            for see in self._watching:
                see(sender, host, deployment, blob)
            is_exported = blob.digest in sender.holdings.loaded and not (sender.engine.is_down or sender.engine_hangs)
            return blob.size_bytes if is_exported else sender.holdings.stored.get(key, 0)

        yield from self._carry(sender, host, deployment, blob, offered_bytes)
        self._counters["transfers"] += 1

    def _upload(self, host: Host, ticket: Ticket, content: Content) -> Steps[None]:
        yield ANSWER_S
        receiver, blob = self._issuer(ticket), self.registry.identify(content)
        deployment = _permit(receiver, ticket, blob, to_upload=True).deployment
        receiver.holdings.stored.setdefault((deployment, blob.digest), 0)

        def offered_bytes() -> int:
            _permit(receiver, ticket, blob, to_upload=True)
            return blob.size_bytes

        yield from self._carry(host, receiver, deployment, blob, offered_bytes)
        self._counters["uploads"] += 1

    def _issuer(self, ticket: Ticket) -> Host:
        if ticket.certificate not in self._issuers:
            raise ContentFailed("its certificate is not that of the ticket")
        return self._issuers[ticket.certificate]

    def _carry(
        self, sender: Host, receiver: Host, deployment: DeploymentId, blob: Blob, offered_bytes: Callable[[], int]
    ) -> Steps[None]:
        """Go on from what ``receiver`` has, as fast as the link allows and as far as ``sender`` has it."""
        key, heard_at = (deployment, blob.digest), self._clock.now
        self._readers[sender] += 1
        try:
            while not receiver.holdings.is_stored(deployment, blob):
                yield STEP_S
                had = receiver.holdings.stored.get(key, 0)
                step = self._step_bytes(sender, receiver)
                has = min(had + step, offered_bytes()) if step else had
                if has > had:
                    self._store(receiver, key, has)
                    self._counters["content_bytes"] += has - had
                    heard_at = self._clock.now
                elif self._clock.now >= heard_at + SILENCE_S_MAX:
                    raise ContentFailed(f"nothing has come for {SILENCE_S_MAX:g} s")
        finally:
            self._readers[sender] -= 1

    def _step_bytes(self, sender: Host, receiver: Host) -> int:
        reaches = self._network.reaches
        reason = reaches(receiver.address, sender.address) or reaches(sender.address, receiver.address)
        if reason == SILENT:
            return 0
        if reason:
            raise ContentFailed(reason)
        link = self._network.link_between(sender.address, receiver.address)
        bytes_per_s = min(self.bytes_per_s, link.bytes_per_s or self.bytes_per_s) * (1.0 - link.loss)
        return int(bytes_per_s * STEP_S / self._readers[sender])

    def _store(self, host: Host, key: tuple[DeploymentId, str], size_bytes: int) -> None:
        if key not in host.holdings.stored:
            raise ContentFailed("it is not needed any more")
        self._need_room(host)
        host.holdings.stored[key] = size_bytes


def _permit(issuer: Host, ticket: Ticket, blob: Blob, *, to_upload: bool) -> Permit:
    permit = issuer.holdings.permits.get(ticket.secret)
    if permit is None or (permit.life, permit.to_upload) != (issuer.life, to_upload) or blob.digest not in permit.ids:
        raise ContentFailed("the ticket is refused")
    return permit
