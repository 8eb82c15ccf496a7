"""The requests that make up a deploy, and the upload before ``gary run``. All raise ``CommandError``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from gary.core.client.routing import Router
from gary.core.client.shared_uses import (
    check_domains,
    listing_missing_grants,
    with_network_remarks,
    with_networks,
    with_remarks,
    with_secrets,
)
from gary.model.errors import CommandError, ErrorCode
from gary.model.formats import FIRST
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.core.client.local_artifacts import LocalArtifacts


def deploy(router: Router, name: str, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
    """Have a node resolve the image tags, upload what the node lacks, then send the spec."""
    if router.agent.version.get("settled") == FIRST:  # Gary 0.17 would then drop the pins and the uploaded files.
        message = f"cannot deploy {name}: the cluster's upgrade from Gary 0.1 is not finished"
        raise CommandError(ErrorCode.REFUSED, message, "nothing was changed; run 'gary upgrade --finish'")
    with listing_missing_grants(router, name, arguments):
        return router.after_removal(lambda: _try_deploy(router, name, arguments, cargo))


def deploy_unresolved(router: Router, name: str, arguments: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Deploy a spec with its image tags as they are."""
    with listing_missing_grants(router, name, arguments):
        spec = with_secrets(router, arguments["spec"])
        spec, notes, present = with_networks(router, spec, is_planned=bool(arguments.get("dry_run")))
        items = router.deploy_as_is(name, {**arguments, "spec": spec})
    return [with_network_remarks(with_remarks(item, notes=notes), spec, present) for item in items]


def _try_deploy(router: Router, name: str, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
    spec = with_secrets(router, arguments["spec"])
    found = router.agent.holders(name)
    resolved = cargo.read_response(router.to_deployer(found, name, ops.RESOLVE, {**arguments, **cargo.arguments()}))
    spec = _pinned(spec, resolved)
    cargo.check_images(resolved)
    cargo.deliver(resolved)
    same = [holder for holder in found.get("holders", ()) if holder.get("node") == resolved.get("node")]
    found = {**found, "holders": same} if same else found
    is_dry_run, warnings = bool(arguments.get("dry_run")), list[str]()
    if "volumes" in resolved:
        from gary.core.client.image_volumes import with_image_volumes

        spec, warnings = with_image_volumes(spec, resolved["volumes"], cargo.at_hand, is_dry_run=is_dry_run)
    if resolved.get("under_compose"):
        arguments = {**arguments, "under_compose": True}
    if resolved.get("is_drill"):  # It gets networks of its own, so it needs no shared one and takes no domain.
        spec = {**spec, "networks": [each for each in spec.get("networks", ()) if not each.get("external_name")]}
    spec, notes, present = with_networks(router, spec, is_planned=is_dry_run)
    check_domains(spec, present)
    if cargo.preview and resolved.get("has_failover") and not is_dry_run:
        *_, plan = router.to_deployer(found, name, ops.DEPLOY, {**arguments, "spec": spec, "dry_run": True})
        cargo.preview(plan)
    *_, answer = router.to_deployer(found, name, ops.DEPLOY, {**arguments, "spec": spec})
    answer = with_remarks(answer, warnings=[*resolved.get("warnings", ()), *warnings])
    pinned = {entry["image"]: entry["pin"]["origin"] for entry in spec["services"].values() if "pin" in entry}
    more = {
        "images": [{"name": image, "origin": pinned[image]} for image in sorted(pinned)],
        "notes": [*answer.get("notes", ()), *resolved.get("notes", ()), *notes],
        "moved_tags": resolved.get("moved_tags"),
    }
    answer = {**answer, **{key: entries for key, entries in more.items() if entries}}
    return with_network_remarks(answer, spec, present)


def prepare_run(
    router: Router, name: str, service: str, spec: Mapping[str, Any], cargo: LocalArtifacts
) -> Mapping[str, Any]:
    spec = with_secrets(router, spec)
    arguments = {"service": service, "spec": spec, **cargo.arguments()}
    resolved = cargo.read_response(router.to_deployment(name, ops.RESOLVE_RUN, arguments))
    cargo.deliver(resolved)
    spec, _, _ = with_networks(router, _pinned(spec, resolved), is_planned=False)
    return {"spec": spec, "node": resolved.get("node")}


def prepare_restore(router: Router, name: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the ``arguments`` with a complete spec."""
    with listing_missing_grants(router, name, arguments):
        spec, _, _ = with_networks(router, with_secrets(router, arguments["spec"]), is_planned=False)
    return {**arguments, "spec": spec}


def _pinned(spec: Mapping[str, Any], resolved: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return ``spec`` with the pinned images from the last response item of ``resolve`` merged into its services."""
    added = resolved.get("services")
    if not isinstance(added, Mapping):
        raise CommandError(ErrorCode.UNAVAILABLE, "the response was cut off while resolving the images", "deploy again")
    return {
        **spec,
        "services": {name: {**service, **added.get(name, {})} for name, service in spec["services"].items()},
    }
