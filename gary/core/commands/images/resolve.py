"""Handles ``resolve``, the first step of a deploy: pins images to digests, and issues a ticket for any uploads.

It does not change the deployment. The reply streams ``progress`` items first. The last item has ``services`` (the
fields to add to each service of the spec), ``notes`` and this ``node``. If the client has images or files that this
node lacks, it also has ``uploads`` and a ``ticket``. ``volumes`` has those of the image, or None if they are unknown,
for each service that is replicated only if it has data.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial

from gary.core.capabilities import Capabilities
from gary.core.client.local_artifacts import blob_in, content_out, not_upgraded
from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.deployments import check_name_available, parse_spec
from gary.core.commands.images.declared_volumes import find_volumes, needs_volumes
from gary.core.commands.images.lookup import ImageLookup, LookupContext
from gary.core.commands.images.member_engines import (
    MemberEngines,
    parse_registry_credentials,
    rejecting_invalid_arguments,
)
from gary.core.commands.images.tags import ImageRequest, ImageSources, ResolvedImage
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.content.artifacts import variant_for
from gary.core.content.io_requests import Find, IssueTicket, Presence
from gary.core.content.tickets import TicketOwner
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.errors import CommandError, ErrorCode
from gary.formats import PINS
from gary.identity import service_of
from gary.spec import Origin, Pin, RuntimeName, Service, Spec, limits, pin_from_json, pin_to_json
from gary.spec.pinning import former_pin
from gary.spec.readers import list_of, map_of, text
from gary.transfer.base import Blob, Content, Image, RegistryCredentials, Ticket


class ResolveCommands:
    """Resolves the image tags of a spec. Runs on the node that will then receive the deploy."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup, engines: MemberEngines) -> None:
        self._node = here
        self._lookup = lookup
        self._engines = engines

    def resolve(self, command: Command) -> None:
        """Resolve the images of a spec, for a client on this node's own API socket."""
        spec = parse_spec(command)
        self._resolve(command, spec, self._lookup.to_deploy(spec.name))

    def ordered(self, command: Command, deployment: Deployment) -> None:
        """Resolve the images of a spec, for an operator whose signed command was relayed through another node."""
        spec = parse_spec(command, deployment)
        command.responder.item({})
        self._resolve(command, spec, deployment)

    def _resolve(self, command: Command, spec: Spec, deployment: Deployment | None) -> None:
        here, given, is_dry_run = self._node, command.arguments, command.has_flag("dry_run")
        with rejecting_invalid_arguments():
            logins = {
                name: parse_registry_credentials(value)
                for name, value in map_of(given.get("logins") or {}, "logins").items()
            }
            client_images = {
                name: pin_from_json(value) for name, value in map_of(given.get("at_hand") or {}, "at_hand").items()
            }
            built = list_of(text(limits.WORD_MAX))(given.get("built") or [], "built")
            blobs = list_of(blob_in)(given.get("blobs") or [], "blobs")
        if not is_dry_run:
            check_not_expelled(here)
        if deployment is not None:
            check_name_available(deployment, spec, command)
        can_pin = here.upgrade.settled >= PINS and (deployment is None or not deployment.unable_to_read(PINS))
        if not can_pin and (built or blobs):
            raise not_upgraded(built)
        image_requests = self._image_requests(spec, deployment) if can_pin else {}
        id, members = self._lookup.id_of(spec.name), self._engines.of(deployment)
        client_node = "" if command.asker else here.node
        occasion = LookupContext(id, members, client_node, is_dry_run, self._engines.ask, command.responder)
        owner = TicketOwner(command.asker, command.operator)
        resolution = _Resolution(here, occasion, owner, len(image_requests), client_images, blobs)
        state = State() if deployment is None else deployment.state
        for name, requests in image_requests.items():
            found = ImageSources(client_images.get(name), is_built=name in built, has_login=name in logins)
            done = partial(resolution.on_resolved, state, requests, logins.get(name))
            ImageLookup(occasion, requests, found, logins.get(name), done).begin()
        if not image_requests:
            resolution.check_uploads()

    def _image_requests(self, spec: Spec, deployment: Deployment | None) -> dict[str, list[ImageRequest]]:
        """Return a request for each service that needs its image resolved, grouped by image name."""
        cluster = self._node.cluster
        rooms = filter(None, map(cluster.room, sorted(cluster.alive)))
        engines = (room.abilities for room in rooms if RuntimeName.DOCKER in room.runtimes)
        hosts = tuple(
            dict.fromkeys(
                Capabilities(engine.platform, emulates=engine.emulates) for engine in engines if engine.platform
            )
        )
        image_requests: dict[str, list[ImageRequest]] = {}
        for service in spec.services:
            if service.image and service.runtime is not RuntimeName.PROCESS:
                image_requests.setdefault(service.image, []).append(_image_request(service, hosts, deployment))
        return image_requests


def _image_request(service: Service, hosts: tuple[Capabilities, ...], deployment: Deployment | None) -> ImageRequest:
    if deployment is None:
        return ImageRequest(service, hosts)
    state = deployment.state
    before = state.services.get(service.name)
    if before is not None and before.pin is None and before.image == service.image:
        running_on = frozenset(promise.node for promise in state.promises if service_of(promise.slot) == service.name)
        return ImageRequest(service, hosts, unpinned_at=running_on)
    same_image = (
        other for other in state.services.values() if (other.image, other.platform) == (service.image, service.platform)
    )
    former = former_pin(state.spec, service) or next((other.pin for other in same_image), None)
    earlier = filter(None, (former_pin(spec, service) for spec in state.specs.values()))
    return ImageRequest(service, hosts, former, superseded=tuple(earlier))


class _Resolution:
    """Collects the results of all image lookups, determines what the client must upload, and sends the reply.

    ``names`` is the number of lookups to wait for. ``owner`` gets the ticket for the upload.
    """

    def __init__(
        self,
        here: CommandedNode,
        occasion: LookupContext,
        owner: TicketOwner,
        names: int,
        at_hand: Mapping[str, Pin],
        blobs: Sequence[Blob],
    ) -> None:
        self._node = here
        self._occasion = occasion
        self._owner = owner
        self._unresolved = names
        self._client_images = at_hand
        self._services: dict[str, Json] = {}
        self._volumes: dict[str, list[str] | None] = {}
        self._notes: set[str] = set()
        self._offers: dict[Content, Presence | None] = dict.fromkeys(blobs)

    def on_resolved(
        self,
        state: State,
        requests: Sequence[ImageRequest],
        login: RegistryCredentials | None,
        results: Mapping[str, ResolvedImage],
    ) -> None:
        """Record the results of the ``requests`` for one image name, and look for its volumes where they matter."""
        name = requests[0].service.image
        users: dict[Image, list[str]] = {}
        for request in requests:
            service, pin = request.service, results[request.service.name].pin
            if needs_volumes(state, service, pin):
                self._volumes[service.name] = None
                hosts = (self._node.advertising.room().abilities, *request.hosts)
                if pin and (
                    variant := next(filter(None, (variant_for(pin, service.platform, h) for h in hosts)), None)
                ):
                    users.setdefault(Image(name, pin, variant.platform), []).append(service.name)
        self._unresolved += len(users)
        for image, services in users.items():
            find_volumes(self._occasion, image, login, partial(self._on_volumes, services))
        self._record(name, results)
        self._count_down()

    def _on_volumes(self, services: Sequence[str], volumes: Sequence[str] | None) -> None:
        self._volumes |= dict.fromkeys(services, None if volumes is None else list(volumes))
        self._count_down()

    def _record(self, name: str, results: Mapping[str, ResolvedImage]) -> None:
        for service, resolved in results.items():
            self._notes.update(resolved.notes)
            if (pin := resolved.pin) is None:
                continue
            edition = {"edition": pin.identity} if resolved.has_moved else {}
            self._services[service] = {"pin": pin_to_json(pin), **edition}
            if self._occasion.is_dry_run and resolved.source:
                self._notes.add(f"{name} now resolves to {pin.identity} ({resolved.source})")
            if name in self._client_images and pin.origin is not Origin.PUBLIC and not resolved.pulls:
                ids = {variant.id for variant in self._client_images[name].variants}
                self._offers.update(
                    {Image(name, pin, variant.platform): None for variant in pin.variants if variant.id in ids}
                )

    def _count_down(self) -> None:
        self._unresolved -= 1
        if not self._unresolved:
            self.check_uploads()

    def check_uploads(self) -> None:
        """Check which of the images and files that the client could upload are already on this node, then reply."""
        if self._occasion.is_dry_run or not self._offers:
            self._end({})
            return
        here, id = self._node, self._occasion.deployment
        here.supply.stage(id, list(self._offers))
        for content in self._offers:
            here.questions.ask(Find(id, content), partial(self._found, content), self._fail)

    def _found(self, content: Content, presence: Presence) -> None:
        self._offers[content] = presence
        if None in self._offers.values() or self._occasion.responder.is_cancelled:
            return
        lacking = tuple(
            offer for offer, state in self._offers.items() if state and not (state.is_loaded or state.is_stored)
        )

        def issued(ticket: Ticket) -> None:
            self._end({"uploads": [content_out(offer) for offer in lacking], "ticket": asdict(ticket)})

        if lacking:
            self._node.supply.tickets.issue(
                IssueTicket(self._occasion.deployment, lacking, to_upload=True), self._owner, issued, self._fail
            )
        else:
            self._end({})

    def _end(self, more: Json) -> None:
        answer = {"node": self._node.node, "services": self._services, "notes": sorted(self._notes)}
        self._occasion.responder.end({**answer, **({"volumes": self._volumes} if self._volumes else {}), **more})

    def _fail(self, reason: str) -> None:
        message = f"{self._node.settings.name} cannot accept the upload of images and files: {reason}"
        hint = "run 'gary doctor' on that node for details; nothing was deployed"
        self._occasion.responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))
