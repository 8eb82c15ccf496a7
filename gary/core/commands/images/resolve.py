"""Handles ``resolve``, the first step of a deploy: pins images to digests, and issues a ticket for any uploads.

It does not change the deployment.
"""

from __future__ import annotations

from collections.abc import Awaitable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.client.local_artifacts import KeptImages, blob_in, content_out, kept_in
from gary.core.commands.command import Command, failing_as
from gary.core.commands.deploy.earlier_specs import check_name_available
from gary.core.commands.deploy.given_spec import parse_spec
from gary.core.commands.deploy.new_data import check_deploy_may_create_data, reason_to_doubt
from gary.core.commands.deployment_lookup import to_deploy
from gary.core.commands.images.compose_search import is_under_compose
from gary.core.commands.images.declared_volumes import find_volumes, needs_volumes
from gary.core.commands.images.earlier_images import earlier_images
from gary.core.commands.images.kept_images import keep
from gary.core.commands.images.lookup import LookupContext, look_up
from gary.core.commands.images.moved_tags import moved_tag
from gary.core.commands.images.tags import ImageRequest, ImageSources, ResolvedImage
from gary.core.commands.member_engines import (
    members_with_engine,
    parse_registry_credentials,
    rejecting_invalid_arguments,
)
from gary.core.commands.networks.name_check import check_network_names
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.host.capabilities import Capabilities
from gary.core.images.artifacts import key_of, variant_for
from gary.core.images.io_requests import Find, IssueTicket
from gary.core.images.tickets import TicketOwner
from gary.model.errors import ErrorCode
from gary.model.identity import service_of
from gary.model.image_pins import UNPINNED
from gary.protocol import operations as ops
from gary.spec import Origin, Partition, Pin, RuntimeName, Service, Spec, limits, pin_from_json, pin_to_json
from gary.spec.pinning import former_pin
from gary.spec.readers import list_of, map_of, text
from gary.transfer.base import Blob, Content, Image, RegistryCredentials

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields
    from gary.protocol.replies.images import MovedTag, ResolveItem, ResolveReply


async def resolve(
    here: CommandedNode, command: Command[ResolveItem], granted: Deployment | None = None
) -> ResolveReply:
    """Resolve the image tags of a spec, on the node that will then receive the deploy."""
    spec, given, is_dry_run = parse_spec(command, granted), command.arguments, command.has_flag("dry_run")
    deployment = granted or to_deploy(here, spec.name)
    if granted is not None:
        command.responder.item({})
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
        kept = kept_in(given.get("kept") or {})
    if not is_dry_run:
        check_not_expelled(here)
    if selected := given.get("services"):
        from gary.core.commands.deploy.selected_services import with_other_services

        spec = with_other_services(here, command, State() if deployment is None else deployment.state, spec)
    own = tuple(service for service in spec.services if not selected or service.name in selected)
    if deployment is not None:
        check_name_available(deployment.state.spec, spec, command)
    if command.operation is ops.RESOLVE and not (deployment and deployment.state.drill):
        await check_network_names(here, command, None if deployment is None else deployment.state.spec, spec)
    image_requests = _image_requests(here, replace(spec, services=own), deployment)
    id, members = here.enrolment.id_of(spec.name), members_with_engine(here, deployment)
    context = LookupContext(here, id, members, "" if command.asker else here.node, is_dry_run, command.send)
    state = State() if deployment is None else deployment.state
    earlier = await earlier_images(here, state, spec) if command.operation is ops.RESOLVE else {}
    # A service that was never deployed has no image to keep.
    kept = {name: running for name, running in kept.items() if running or name in state.services or name in earlier}
    is_in_doubt = command.operation is ops.RESOLVE and not state.drill and reason_to_doubt(here, command, spec.name)
    added = {each.name for each in spec.services if is_in_doubt and each.image} - state.services.keys()
    resolution = _Resolution(context, state, client_images, blobs, kept, added, earlier)
    # What a member's engine has under a name may be the image of another application.
    unknown = ImageSources(members={} if command.is_confined else None)
    sources = {
        n: replace(unknown, own=client_images.get(n), is_built=n in built, has_login=n in logins)
        for n in image_requests
    }
    lookups = {n: resolution.add(image_requests[n], sources[n], logins.get(n)) for n in image_requests}
    work: dict[str, Awaitable[object]] = {"images": here.tasks.all_of(lookups)}
    if deployment is None and command.operation is ops.RESOLVE and not command.is_confined:
        work["under_compose"] = is_under_compose(context, spec)
    found = await here.tasks.all_of(work)
    if added:  # A dry run pulls nothing, so it refuses only what it knows.
        with_volumes = [name for name in added if resolution.declared.get(name, not is_dry_run)]
        await check_deploy_may_create_data(here, command, spec, with_volumes)
    hint = "run 'gary doctor' on that node for details; nothing was deployed"
    with failing_as(
        ErrorCode.UNAVAILABLE, f"{here.settings.name} cannot accept the upload of images and files: ", hint
    ):
        answer = await resolution.reply(TicketOwner(command.asker, command.operator))
    if spec.backup or any(service.replicate for service in spec.services):
        from gary.core.commands.images.uncovered_data import check_replicated_data, uncovered_data_warnings

        checked = tuple(each if each in own else replace(each, replicate=None) for each in spec.services)
        check_replicated_data(state, replace(spec, services=checked), resolution.declared, is_dry_run=is_dry_run)
        if warnings := uncovered_data_warnings(state, spec, resolution.declared):
            answer["warnings"] = warnings
    if found.get("under_compose"):
        answer["under_compose"] = True
    if state.drill:
        answer["is_drill"] = True
    if any(each.replicate and each.partition is not Partition.HOLD for each in state.services.values()):
        answer["has_failover"] = True
    if given.get("kept"):
        answer["kept"] = True
    return answer


def _image_requests(here: CommandedNode, spec: Spec, deployment: Deployment | None) -> dict[str, list[ImageRequest]]:
    """Return a request for each service that needs its image resolved, grouped by image name."""
    cluster = here.cluster
    rooms = filter(None, map(cluster.room, sorted(cluster.alive)))
    engines = (room.abilities for room in rooms if RuntimeName.DOCKER in room.runtimes)
    hosts = tuple(
        dict.fromkeys(Capabilities(engine.platform, emulates=engine.emulates) for engine in engines if engine.platform)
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
    """Collects the results of all image lookups, and determines what the client must upload.

    ``inspected``: services whose image's volumes are needed in ``declared``, whatever their settings.
    """

    def __init__(
        self,
        context: LookupContext,
        state: State,
        at_hand: Mapping[str, Pin],
        blobs: Sequence[Blob],
        kept: KeptImages,
        inspected: Collection[str],
        earlier: Mapping[str, Pin],
    ) -> None:
        self.declared: dict[str, tuple[str, ...]] = {}
        """The volumes of each service's image, as far as the lookups have shown them."""
        self._context = context
        self._state = state
        self._client_images = at_hand
        self._kept = kept
        self._inspected = inspected
        self._earlier = earlier
        self._moved_tags: dict[str, MovedTag] = {}
        self._services: dict[str, Fields] = {}
        self._volumes: dict[str, list[str] | None] = {}
        self._notes: set[str] = set()
        self._offers: dict[Content, None] = dict.fromkeys(blobs)

    async def add(
        self, requests: Sequence[ImageRequest], found: ImageSources, login: RegistryCredentials | None
    ) -> None:
        """Resolve the ``requests`` for one image name, and look for its volumes where they matter."""
        here, name = self._context.here, requests[0].service.image
        by_tag = [self._with_earlier(request) for request in requests if request.service.name not in self._kept]
        results = await look_up(self._context, by_tag, found, login) if by_tag else {}
        for request in requests:
            service, earlier = request.service, self._earlier.get(request.service.name)
            if service.name in self._kept:
                results[service.name] = await keep(here, self._state, request, self._kept[service.name], earlier)
            elif not found.is_built and (moved := moved_tag(self._state, service, results[service.name], earlier)):
                self._moved_tags[service.name] = moved
        self._record(name, results)
        if requests[0].hosts:  # Otherwise no engine could have the image.
            self._services |= {service: {"edition": UNPINNED} for service, each in results.items() if not each.pin}
        users: dict[Image, list[str]] = {}
        for request in requests:
            service, pin = request.service, results[request.service.name].pin
            if needs_volumes(self._state, service, pin):
                self._volumes[service.name] = None
            if service.name in self._volumes or service.name in self._inspected:
                hosts = (here.advertising.room().abilities, *request.hosts)
                if pin and (
                    variant := next(filter(None, (variant_for(pin, service.platform, h) for h in hosts)), None)
                ):
                    users.setdefault(Image(name, pin, variant.platform), []).append(service.name)
        volumes = await here.tasks.all_of({image: find_volumes(self._context, image, login) for image in users})
        by_service = {service: volumes[image] for image, services in users.items() for service in services}
        self._volumes |= {service: paths for service, paths in by_service.items() if service in self._volumes}
        self.declared |= {service: tuple(paths) for service, paths in by_service.items() if paths is not None}

    def _with_earlier(self, request: ImageRequest) -> ImageRequest:
        """Let ``pull_policy: missing`` keep the image that wrote the data, if any host can pull it."""
        earlier = self._earlier.get(request.service.name)
        return replace(request, former=earlier) if earlier and earlier.origin is Origin.PUBLIC else request

    def _record(self, name: str, results: Mapping[str, ResolvedImage]) -> None:
        for service, resolved in results.items():
            self._notes.update(resolved.notes)
            if (pin := resolved.pin) is None:
                continue
            for known in filter(None, (self._client_images.get(name), pin)):
                if known.volumes is not None:
                    self.declared[service] = known.volumes
            edition = {"edition": pin.identity} if resolved.has_moved else {}
            self._services[service] = {"pin": pin_to_json(pin), **edition}
            deployed = self._state.services.get(service)
            if self._context.is_dry_run and resolved.source and (deployed and deployed.pin) != pin:
                self._notes.add(f"{name} now resolves to {pin.identity} ({resolved.source})")
            if name in self._client_images and pin.origin is not Origin.PUBLIC and not resolved.pulls:
                ids = {variant.id for variant in self._client_images[name].variants if variant.id}
                self._offers.update(
                    {Image(name, pin, variant.platform): None for variant in pin.variants if variant.id in ids}
                )

    async def reply(self, owner: TicketOwner) -> ResolveReply:
        """Return the reply. If this node lacks images or files that the client has, it has a ticket for ``owner``."""
        here, id = self._context.here, self._context.deployment
        answer: ResolveReply = {"node": here.node, "services": self._services, "notes": sorted(self._notes)}
        if self._volumes:
            answer["volumes"] = self._volumes
        if self._moved_tags:
            answer["moved_tags"] = [self._moved_tags[service] for service in sorted(self._moved_tags)]
        if self._context.is_dry_run or not self._offers:
            return answer
        here.supply.stage(id, list(self._offers))
        present = await here.tasks.all_of({offer: here.tasks.io(Find(id, offer)) for offer in self._offers})
        # Equal builds give one image several names.
        absent = {key_of(offer): offer for offer, state in present.items() if not (state.is_loaded or state.is_stored)}
        if lacking := tuple(absent.values()):
            request = IssueTicket(id, lacking, to_upload=True, owner=here.supply.tickets.register(id, owner))
            answer["uploads"] = list(map(content_out, lacking))
            answer["ticket"] = (await here.tasks.io(request)).to_json()
        return answer
