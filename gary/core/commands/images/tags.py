"""Decides which image digest a tag resolves to for one deploy, following ``pull_policy``. No IO.

=============  ======================================================================================================
``build``      The image that was just built.
no policy      An existing image that is not from a registry. Otherwise the registry's image, or else an existing one.
``missing``    An existing image, or else the registry's image.
``never``      An existing image.
``always``     The registry's image, or else an error.
=============  ======================================================================================================

An existing image on the user's host takes precedence over one on the deployment's members. A tag that is found nowhere
is not pinned to a digest, because hosts that are not members cannot be queried and may have the image.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

from gary.core.host.capabilities import Capabilities
from gary.core.images.artifacts import variant_for
from gary.core.io.io_requests import IoFailure
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.runtime.errors import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service, Variant
from gary.spec.pinning import is_same_image


@dataclass(frozen=True, slots=True)
class ImageRequest:
    """A service whose image must be resolved, with the image history of that service.

    ``hosts`` are the platforms of the cluster's engines. ``former`` is the service's current pin (resolved image), and
    ``superseded`` are its earlier pins. ``unpinned_at`` are the nodes that run the service without a pin.
    """

    service: Service
    hosts: tuple[Capabilities, ...]
    former: Pin | None = None
    unpinned_at: frozenset[NodeId] = frozenset()
    superseded: tuple[Pin, ...] = ()


@dataclass(frozen=True, slots=True)
class ImageSources:
    """What an image name resolves to on the user's host, on the deployment's members, and in the registry.

    ``own`` is the image on the user's host. ``can_ask`` is true if a member has a working Docker engine. ``members``
    and ``registry`` are None until they have been queried.
    """

    own: Pin | None = None
    is_built: bool = False
    has_login: bool = False
    can_ask: bool = True
    members: Mapping[NodeId, Pin] | None = None
    registry: Pin | IoFailure | None = None


class NextQuery(Enum):
    """The source that must be queried next before an image name can be resolved."""

    MEMBERS = auto()
    REGISTRY = auto()


@dataclass(frozen=True, slots=True)
class ResolvedImage:
    """The image that was chosen for a service.

    ``source`` tells the user where the image was found. ``pulls`` are the platforms for which a member must pull it.
    ``has_moved`` is true if containers that were started without a pin run a different image.
    ``pull_policy_keeps`` is true if ``pull_policy: missing`` would have chosen the service's current image.
    """

    pin: Pin | None
    source: str = ""
    notes: tuple[str, ...] = ()
    pulls: tuple[str, ...] = ()
    has_moved: bool = False
    pull_policy_keeps: bool = False


def resolve_image(image_request: ImageRequest, found: ImageSources) -> ResolvedImage | NextQuery:
    """Choose the image for a service, or return which source must be queried first.

    Raises ``CommandError`` if the deploy must be refused, for example because the image is for the wrong platform.
    """
    chosen = _choose(image_request, found)
    if isinstance(chosen, NextQuery) or chosen.pin is None:
        return chosen
    pin = chosen.pin
    if not _is_runnable(image_request, pin) and pin != image_request.former:
        raise _platform_error(image_request, pin)
    if image_request.former is not None and _adds_nothing(
        pin, image_request.former, is_confirmed=isinstance(found.registry, Pin)
    ):
        pin = image_request.former
    if image_request.unpinned_at and found.members is None:
        return NextQuery.MEMBERS
    running = (other for node, other in (found.members or {}).items() if node in image_request.unpinned_at)
    has_moved = bool(image_request.unpinned_at) and (
        found.is_built or any(is_same_image(other, pin) is False for other in running)
    )
    notes = (*chosen.notes, *missing_platform_notes(image_request, pin))
    keeps = _would_stay_if_missing(image_request, found)
    return replace(chosen, pin=pin, notes=notes, has_moved=has_moved, pull_policy_keeps=keeps)


def _would_stay_if_missing(image_request: ImageRequest, found: ImageSources) -> bool:
    if image_request.former is None or found.is_built or not found.can_ask:
        return False
    existing = _existing_image(image_request, found)
    if not isinstance(existing, Pin) or _missing_platforms(image_request, existing):
        return False
    return bool(is_same_image(existing, image_request.former))


def missing_platform_notes(image_request: ImageRequest, pin: Pin) -> tuple[str, ...]:
    return tuple(
        f"{image_request.service.image} is not available for {platform}, so hosts of that platform will not run it"
        for platform in _missing_platforms(image_request, pin)
    )


def registry_error(name: str, reason: str, *hints: str) -> CommandError:
    """Return the error for a failed pull or registry query. ``reason`` is the engine's error, including any fix."""
    is_away = RegistryTrouble.of(reason) in (None, RegistryTrouble.OUT_OF_REACH)
    code = ErrorCode.UNAVAILABLE if is_away else ErrorCode.REFUSED
    hint = "; ".join((*hints, "nothing was deployed"))
    return CommandError(code, reason if name in reason else f"{name}: {reason}", hint)


def _choose(image_request: ImageRequest, found: ImageSources) -> ResolvedImage | NextQuery:
    policy, name = image_request.service.pull_policy, image_request.service.image
    if found.is_built:
        return ResolvedImage(found.own, "just built")
    if not found.can_ask:
        return _without_engine(image_request, found)
    if policy is PullPolicy.ALWAYS:
        return _by_registry(image_request, found, None)
    existing = _existing_image(image_request, found)
    if isinstance(existing, NextQuery):
        return existing
    if existing is None:
        if policy is PullPolicy.NEVER:
            return _leave_unpinned(image_request, found, "pull_policy is never")
        return _by_registry(image_request, found, None)
    is_final = policy is PullPolicy.MISSING or ("@" in name and existing == image_request.former)
    if (
        policy is PullPolicy.NEVER
        or existing.origin is Origin.LOCAL
        or (is_final and not _missing_platforms(image_request, existing))
    ):
        return ResolvedImage(existing, "already present")
    return _by_registry(image_request, found, existing)


def _existing_image(image_request: ImageRequest, found: ImageSources) -> Pin | NextQuery | None:
    own, former = found.own, image_request.former
    if former is not None and former.origin is not Origin.LOCAL:
        is_partial = own is not None and own.origin is not Origin.LOCAL and _missing_platforms(image_request, own)
        if own is None or is_partial or is_same_image(own, former):
            return former
    if own is not None and not _missing_platforms(image_request, own):
        return own
    if found.members is None:
        return NextQuery.MEMBERS
    running_first = sorted(
        found.members.items(), key=lambda entry: (entry[0] not in image_request.unpinned_at, entry[0])
    )
    candidates = [
        pin for _, pin in running_first if _is_runnable(image_request, pin) and not _is_stale(image_request, pin)
    ]
    if own is not None and own.origin is Origin.LOCAL:
        candidates = [pin for pin in candidates if pin.origin is Origin.LOCAL]
    # If members have different images, prefer the running one, so that the result is the same on every node.
    candidates.sort(key=lambda pin: not (former and is_same_image(pin, former)))
    if own is not None and (_is_runnable(image_request, own) or (own.origin is Origin.LOCAL and not candidates)):
        candidates.insert(0, own)
    if not candidates:
        return former
    alike = (pin for pin in reversed(candidates) if pin.digest == candidates[0].digest)
    return _with_variants(candidates[0], {variant.platform: variant for pin in alike for variant in pin.variants})


def _is_stale(image_request: ImageRequest, pin: Pin) -> bool:
    """Whether a member's tag points to an image that a later deploy replaced. Gary never moves tags on hosts."""
    if image_request.former is None or is_same_image(pin, image_request.former):
        return False
    return any(is_same_image(pin, earlier) for earlier in image_request.superseded)


def _by_registry(image_request: ImageRequest, found: ImageSources, existing: Pin | None) -> ResolvedImage | NextQuery:
    name, reply = image_request.service.image, found.registry
    if reply is None:
        return NextQuery.REGISTRY
    if isinstance(reply, Pin):
        return _from_registry_reply(image_request, found, reply)
    error = RegistryTrouble.of(reply.reason)
    is_refused = error is RegistryTrouble.LOGIN_REFUSED and found.has_login
    is_always = image_request.service.pull_policy is PullPolicy.ALWAYS
    if is_refused and existing is None and not is_always:
        if "/" not in name:  # Such an image is public or local, so the credentials are not the cause.
            return _leave_unpinned(image_request, found, reply.reason)
        raise registry_error(name, reply.reason, "if the hosts already have the image, set 'pull_policy: never'")
    if is_refused or error is RegistryTrouble.NO_PLATFORM or is_always:
        raise registry_error(name, reply.reason)
    running = (
        _existing_image(image_request, replace(found, own=None)) if image_request.unpinned_at else image_request.former
    )
    if isinstance(running, NextQuery):
        return running
    kept = running or existing
    if kept is None:
        return _leave_unpinned(image_request, found, reply.reason)
    cause = reply.reason.removeprefix(f"{name}: ")
    return ResolvedImage(kept, notes=(f"using the existing image {kept.identity} for {name}: {cause}",))


def _from_registry_reply(image_request: ImageRequest, found: ImageSources, reply: Pin) -> ResolvedImage:
    """Build the result from the registry's reply, adding image IDs from hosts that have pulled the same digest.

    A registry query does not return image IDs.
    """
    others = (*(found.members or {}).values(), found.own, image_request.former, reply)
    known = {
        variant.platform: variant
        for pin in others
        if pin and pin.digest == reply.digest
        for variant in pin.variants
        if variant.id
    }
    pin = _with_variants(reply, {variant.platform: known.get(variant.platform, variant) for variant in reply.variants})
    if pin.origin is Origin.PUBLIC:
        return ResolvedImage(pin, "from its registry")
    used = {variant.platform: variant for variant in _variants(image_request, pin).values() if variant}
    return ResolvedImage(_with_variants(pin, used) if used else pin, "from its registry", pulls=tuple(sorted(used)))


def _without_engine(image_request: ImageRequest, found: ImageSources) -> ResolvedImage:
    """Resolve an image when no member has a working Docker engine.

    A local or private image, which hosts cannot pull themselves, is taken from the user's engine.
    """
    name, own = image_request.service.image, found.own
    is_needed = own is not None and (own.origin is Origin.LOCAL or found.has_login) and _is_runnable(image_request, own)
    if is_needed and image_request.hosts and image_request.service.pull_policy is not PullPolicy.ALWAYS:
        return ResolvedImage(own, "from your Docker engine")
    if image_request.former is not None and image_request.service.pull_policy is PullPolicy.ALWAYS:
        message = f"cannot pull {name} (pull_policy is always): no node of this deployment has a working Docker engine"
        raise CommandError(
            ErrorCode.UNAVAILABLE,
            message,
            "run 'gary doctor' on one of the deployment's nodes to find the cause; nothing was deployed",
        )
    if image_request.former is not None:
        note = (
            f"using the existing image {image_request.former.identity} for {name}: no node of this deployment has "
            "a working Docker engine"
        )
        return ResolvedImage(image_request.former, notes=(note,))
    note = (
        f"no node of this deployment has a Docker engine to pull {name} with your credentials; if the image is "
        "private, deploy again once one does"
    )
    return ResolvedImage(None, notes=(note,) if found.has_login else ())


def _leave_unpinned(image_request: ImageRequest, found: ImageSources, reason: str) -> ResolvedImage:
    if found.own is not None and image_request.service.pull_policy is PullPolicy.NEVER:
        raise _platform_error(image_request, found.own)
    note = (
        f"no node of this deployment has {image_request.service.image}, so each host will look for the image "
        f"itself: {reason}"
    )
    if found.has_login and RegistryTrouble.of(reason) is RegistryTrouble.OUT_OF_REACH:
        note += (
            "; the hosts do not have your credentials, so if the image is private, deploy again when the registry is up"
        )
    return ResolvedImage(None, notes=(note,))


def _adds_nothing(pin: Pin, former: Pin, *, is_confirmed: bool) -> bool:
    """Whether ``pin`` is the same image as ``former`` and adds no platform, so that ``former`` can be kept.

    Sizes are ignored, because engines report them differently. A different origin or digest counts only if the registry
    confirmed it.
    """
    if is_confirmed and (pin.origin, pin.digest) != (former.origin, former.digest):
        return False
    platforms = {variant.platform for variant in former.variants}
    return bool(is_same_image(pin, former)) and all(variant.platform in platforms for variant in pin.variants)


def _with_variants(pin: Pin, variants: Mapping[str, Variant]) -> Pin:
    return replace(pin, variants=tuple(variants[platform] for platform in sorted(variants)))


def _variants(image_request: ImageRequest, pin: Pin) -> dict[Capabilities, Variant | None]:
    """Return the variant of the image that each kind of host would run, or None if it has none.

    The ``platform`` of the service is included even if no current host runs it, since such a host may join later.
    """
    wanted = image_request.service.platform
    hosts = (
        ([host for host in image_request.hosts if host.runs(wanted)] or [Capabilities(wanted)])
        if wanted
        else image_request.hosts
    )
    return {host: variant_for(pin, wanted, host) for host in hosts}


def _missing_platforms(image_request: ImageRequest, pin: Pin) -> list[str]:
    return sorted(
        {
            image_request.service.platform or host.platform
            for host, variant in _variants(image_request, pin).items()
            if not variant
        }
    )


def _is_runnable(image_request: ImageRequest, pin: Pin) -> bool:
    variants = _variants(image_request, pin)
    return not variants or any(variants.values())


def _platform_error(image_request: ImageRequest, pin: Pin) -> CommandError:
    has, wanted = (
        ", ".join(variant.platform for variant in pin.variants),
        " or ".join(_missing_platforms(image_request, pin)),
    )
    who = f"{image_request.service.name} requires" if image_request.service.platform else "the cluster runs"
    message = f"the image {image_request.service.image} is for {has}, but {who} {wanted}"
    return CommandError(ErrorCode.REFUSED, message, f"build or choose an image for {wanted}; nothing was deployed")
