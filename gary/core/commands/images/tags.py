"""What the name of an image means for one deploy: a pure decision, which says what it still has to know.

=============  ======================================================================================================
``build``      What was built.
unsaid         An image that never came from a registry, as it is. Else what the registry says, else what is there.
``missing``    What is there. Else what the registry says.
``never``      What is there.
``always``     What the registry says, or an error.
=============  ======================================================================================================

What is there where the command is given goes before what members have. A name that nobody knows gets no pin: hosts that
are no members cannot be asked, and may have it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

from gary.core.capabilities import Capabilities
from gary.core.content.artifacts import variant_for
from gary.core.io_requests import IoFailure
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.runtime.base import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service, Variant
from gary.spec.pinning import is_same_image


@dataclass(frozen=True, slots=True)
class ImageRequest:
    """``hosts``: the cluster's engines. ``former``: its pin so far. ``unpinned_at``: who runs it without one.

    ``superseded``: its pins before that.
    """

    service: Service
    hosts: tuple[Capabilities, ...]
    former: Pin | None = None
    unpinned_at: frozenset[NodeId] = frozenset()
    superseded: tuple[Pin, ...] = ()


@dataclass(frozen=True, slots=True)
class Findings:
    """What a name means here and there. ``own``: where the command is given. ``can_ask``: a member has an engine that
    knows of images. ``members`` and ``registry`` are None until they have been asked.
    """

    own: Pin | None = None
    is_built: bool = False
    has_login: bool = False
    can_ask: bool = True
    members: Mapping[NodeId, Pin] | None = None
    registry: Pin | IoFailure | None = None


class Unasked(Enum):
    """Who has to be asked before there is a decision."""

    MEMBERS = auto()
    REGISTRY = auto()


@dataclass(frozen=True, slots=True)
class ResolvedImage:
    """``source``: where the pin is from, in words. ``pulls``: the platforms for which a member has to pull it.

    ``has_moved``: containers that run without a pin are of another image.
    """

    pin: Pin | None
    source: str = ""
    notes: tuple[str, ...] = ()
    pulls: tuple[str, ...] = ()
    has_moved: bool = False


def resolve_image(image_request: ImageRequest, found: Findings) -> ResolvedImage | Unasked:
    """Raises ``CommandError`` if nothing may be deployed."""
    chosen = _choice(image_request, found)
    if isinstance(chosen, Unasked) or chosen.pin is None:
        return chosen
    pin, name = chosen.pin, image_request.service.image
    if not _runs(image_request, pin) and pin != image_request.former:
        raise _other_platform(image_request, pin)
    if image_request.former is not None and _adds_nothing(
        pin, image_request.former, is_confirmed=isinstance(found.registry, Pin)
    ):
        pin = image_request.former
    if image_request.unpinned_at and found.members is None:
        return Unasked.MEMBERS
    running = (one for node, one in (found.members or {}).items() if node in image_request.unpinned_at)
    has_moved = bool(image_request.unpinned_at) and (
        found.is_built or any(is_same_image(one, pin) is False for one in running)
    )
    left_out = (
        f"there is no {name} for {platform}: such hosts decline it" for platform in _lacking(image_request, pin)
    )
    return replace(chosen, pin=pin, notes=(*chosen.notes, *left_out), has_moved=has_moved)


def registry_error(name: str, reason: str, *hints: str) -> CommandError:
    """``reason``: what the engine said, with the cure."""
    is_away = RegistryTrouble.of(reason) in (None, RegistryTrouble.OUT_OF_REACH)
    code = ErrorCode.UNAVAILABLE if is_away else ErrorCode.REFUSED
    hint = "; ".join((*hints, "nothing was deployed"))
    return CommandError(code, reason if name in reason else f"{name}: {reason}", hint)


def _choice(image_request: ImageRequest, found: Findings) -> ResolvedImage | Unasked:
    policy, name = image_request.service.pull_policy, image_request.service.image
    if found.is_built:
        return ResolvedImage(found.own, "as it was built")
    if not found.can_ask:
        return _without_engine(image_request, found)
    if policy is PullPolicy.ALWAYS:
        return _by_registry(image_request, found, None)
    there = _what_is_there(image_request, found)
    if isinstance(there, Unasked):
        return there
    if there is None:
        if policy is PullPolicy.NEVER:
            return _unknown(image_request, found, "pull_policy is never")
        return _by_registry(image_request, found, None)
    is_final = policy is PullPolicy.MISSING or ("@" in name and there == image_request.former)
    if policy is PullPolicy.NEVER or there.origin is Origin.LOCAL or (is_final and not _lacking(image_request, there)):
        return ResolvedImage(there, "which is there already")
    return _by_registry(image_request, found, there)


def _what_is_there(image_request: ImageRequest, found: Findings) -> Pin | Unasked | None:
    own, former = found.own, image_request.former
    if former is not None and former.origin is not Origin.LOCAL:
        is_partial = own is not None and own.origin is not Origin.LOCAL and _lacking(image_request, own)
        if own is None or is_partial or is_same_image(own, former):
            return former
    if own is not None and not _lacking(image_request, own):
        return own
    if found.members is None:
        return Unasked.MEMBERS
    keepers_first = sorted(found.members.items(), key=lambda one: (one[0] not in image_request.unpinned_at, one[0]))
    theirs = [pin for _, pin in keepers_first if _runs(image_request, pin) and not _is_stale(image_request, pin)]
    if own is not None and own.origin is Origin.LOCAL:
        theirs = [pin for pin in theirs if pin.origin is Origin.LOCAL]
    # Where members differ, those are right that have what runs: the outcome must not depend on who is asked.
    theirs.sort(key=lambda pin: not (former and is_same_image(pin, former)))
    if own is not None and (_runs(image_request, own) or (own.origin is Origin.LOCAL and not theirs)):
        theirs.insert(0, own)
    if not theirs:
        return former
    alike = (pin for pin in reversed(theirs) if pin.digest == theirs[0].digest)
    return _with(theirs[0], {variant.platform: variant for pin in alike for variant in pin.variants})


def _is_stale(image_request: ImageRequest, pin: Pin) -> bool:
    """Gary moves no tags, so a member's may still mean what a later deploy has replaced."""
    if image_request.former is None or is_same_image(pin, image_request.former):
        return False
    return any(is_same_image(pin, one) for one in image_request.superseded)


def _by_registry(image_request: ImageRequest, found: Findings, there: Pin | None) -> ResolvedImage | Unasked:
    name, said = image_request.service.image, found.registry
    if said is None:
        return Unasked.REGISTRY
    if isinstance(said, Pin):
        return _as_said(image_request, found, said)
    trouble = RegistryTrouble.of(said.reason)
    is_refused = trouble is RegistryTrouble.LOGIN_REFUSED and found.has_login
    is_always = image_request.service.pull_policy is PullPolicy.ALWAYS
    if is_refused and there is None and not is_always:
        if "/" not in name:  # Such a name is public or in no registry, so the login is not the cause.
            return _unknown(image_request, found, said.reason)
        raise registry_error(name, said.reason, "if hosts have it already, write 'pull_policy: never'")
    if is_refused or trouble is RegistryTrouble.NO_PLATFORM or is_always:
        raise registry_error(name, said.reason)
    running = (
        _what_is_there(image_request, replace(found, own=None)) if image_request.unpinned_at else image_request.former
    )
    if isinstance(running, Unasked):
        return running
    kept = running or there
    if kept is None:
        return _unknown(image_request, found, said.reason)
    return ResolvedImage(kept, notes=(f"{name} keeps the image that is there, {kept.identity}: {said.reason}",))


def _as_said(image_request: ImageRequest, found: Findings, said: Pin) -> ResolvedImage:
    """A registry tells no ids. They are known where somebody has pulled the same before."""
    others = (*(found.members or {}).values(), found.own, image_request.former, said)
    known = {one.platform: one for pin in others if pin and pin.digest == said.digest for one in pin.variants if one.id}
    pin = _with(said, {one.platform: known.get(one.platform, one) for one in said.variants})
    if pin.origin is Origin.PUBLIC:
        return ResolvedImage(pin, "at its registry")
    used = {one.platform: one for one in _variants(image_request, pin).values() if one}
    return ResolvedImage(_with(pin, used) if used else pin, "at its registry", pulls=tuple(sorted(used)))


def _without_engine(image_request: ImageRequest, found: Findings) -> ResolvedImage:
    """What hosts cannot pull for themselves is taken from the user's engine."""
    name, own = image_request.service.image, found.own
    is_needed = own is not None and (own.origin is Origin.LOCAL or found.has_login) and _runs(image_request, own)
    if is_needed and image_request.hosts and image_request.service.pull_policy is not PullPolicy.ALWAYS:
        return ResolvedImage(own, "in your engine")
    if image_request.former is not None and image_request.service.pull_policy is PullPolicy.ALWAYS:
        message = f"{name} has pull_policy always, and no member's engine answers"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "'gary doctor' on a member says why; nothing was deployed")
    if image_request.former is not None:
        note = f"{name} keeps the image that is there, {image_request.former.identity}: no member's engine answers"
        return ResolvedImage(image_request.former, notes=(note,))
    note = f"no member has an engine to pull {name} with your login: if it is private, deploy again once one has"
    return ResolvedImage(None, notes=(note,) if found.has_login else ())


def _unknown(image_request: ImageRequest, found: Findings, reason: str) -> ResolvedImage:
    if found.own is not None and image_request.service.pull_policy is PullPolicy.NEVER:
        raise _other_platform(image_request, found.own)
    note = f"no member has {image_request.service.image}, so each host looks for it by itself: {reason}"
    if found.has_login and RegistryTrouble.of(reason) is RegistryTrouble.OUT_OF_REACH:
        note += "; they do not have your login, so if it is private, deploy again when the registry answers"
    return ResolvedImage(None, notes=(note,))


def _adds_nothing(pin: Pin, former: Pin, *, is_confirmed: bool) -> bool:
    """Engines differ in the sizes that they tell, and only a registry knows where an image can be had."""
    if is_confirmed and (pin.origin, pin.digest) != (former.origin, former.digest):
        return False
    platforms = {variant.platform for variant in former.variants}
    return bool(is_same_image(pin, former)) and all(variant.platform in platforms for variant in pin.variants)


def _with(pin: Pin, variants: Mapping[str, Variant]) -> Pin:
    return replace(pin, variants=tuple(variants[platform] for platform in sorted(variants)))


def _variants(image_request: ImageRequest, pin: Pin) -> dict[Capabilities, Variant | None]:
    """What each kind of host would run. A platform that the file names may be that of a host yet to come."""
    wanted = image_request.service.platform
    hosts = (
        ([host for host in image_request.hosts if host.runs(wanted)] or [Capabilities(wanted)])
        if wanted
        else image_request.hosts
    )
    return {host: variant_for(pin, wanted, host) for host in hosts}


def _lacking(image_request: ImageRequest, pin: Pin) -> list[str]:
    return sorted(
        {
            image_request.service.platform or host.platform
            for host, one in _variants(image_request, pin).items()
            if not one
        }
    )


def _runs(image_request: ImageRequest, pin: Pin) -> bool:
    variants = _variants(image_request, pin)
    return not variants or any(variants.values())


def _other_platform(image_request: ImageRequest, pin: Pin) -> CommandError:
    has, wanted = ", ".join(variant.platform for variant in pin.variants), " or ".join(_lacking(image_request, pin))
    who = f"{image_request.service.name} asks for" if image_request.service.platform else "the cluster runs"
    message = f"the image {image_request.service.image} is for {has}, and {who} {wanted}"
    return CommandError(ErrorCode.REFUSED, message, f"build or choose one for {wanted}; nothing was deployed")
