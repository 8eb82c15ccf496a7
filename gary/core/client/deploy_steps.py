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
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.images import ResolveReply


def deploy(router: Router, name: str, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> DeployReply:
    """Have a node resolve the image tags, upload what the node lacks, then send the spec."""
    with listing_missing_grants(router, name, arguments):
        return router.after_removal(lambda: _try_deploy(router, name, arguments, cargo))


def deploy_unresolved(router: Router, name: str, arguments: Mapping[str, Any]) -> DeployReply:
    """Deploy a spec with its image tags as they are."""
    with listing_missing_grants(router, name, arguments):
        spec = with_secrets(router, arguments["spec"])
        spec, notes, present = with_networks(router, spec, is_planned=bool(arguments.get("dry_run")))
        answer = router.deploy_as_is(name, {**arguments, "spec": spec})
    return with_network_remarks(with_remarks(answer, notes), spec, present)


def _try_deploy(router: Router, name: str, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> DeployReply:
    spec = with_secrets(router, arguments["spec"])
    found = router.agent.holders(name)
    resolved = cargo.read_response(router.to_deployer(found, name, ops.RESOLVE, {**arguments, **cargo.arguments()}))
    spec = _pinned(spec, resolved)
    cargo.check_images(resolved)
    cargo.deliver(resolved)
    same = [holder for holder in found["holders"] if holder["node"] == resolved["node"]]
    found = {**found, "holders": same} if same else found
    is_dry_run, warnings = bool(arguments.get("dry_run")), list[str]()
    if "volumes" in resolved:
        from gary.core.client.image_volumes import with_image_volumes

        spec, warnings = with_image_volumes(spec, resolved["volumes"], cargo.at_hand, is_dry_run=is_dry_run)
    if resolved.get("under_compose"):
        arguments = {**arguments, "under_compose": True}
    if resolved.get("is_drill"):  # It gets networks of its own, so it needs no shared one and takes no domain.
        spec = {**spec, "networks": [each for each in spec.get("networks", ()) if not each.get("external_name")]}
    spec, notes, present = with_networks(router, spec, cargo.external_networks, is_planned=is_dry_run)
    check_domains(spec, present)
    if cargo.preview and resolved.get("has_failover") and not is_dry_run:
        cargo.preview(router.deploy(found, name, {**arguments, "spec": spec, "dry_run": True}))
    answer = router.deploy(found, name, {**arguments, "spec": spec})
    answer = with_remarks(answer, [*resolved["notes"], *notes], [*resolved.get("warnings", ()), *warnings])
    if pinned := {entry["image"]: entry["pin"]["origin"] for entry in spec["services"].values() if "pin" in entry}:
        answer["images"] = [{"name": image, "origin": pinned[image]} for image in sorted(pinned)]
    if any("pin" not in added for added in resolved["services"].values()):
        answer["has_unresolved_images"] = True
    if is_dry_run and cargo.built:
        built = (name for name, entry in spec["services"].items() if entry.get("image") in cargo.built)
        answer["to_build"] = sorted(name for name in built if name not in cargo.kept)
    if "moved_tags" in resolved:
        answer["moved_tags"] = resolved["moved_tags"]
    return with_network_remarks(answer, spec, present)


def prepare_run(
    router: Router, name: str, service: str, spec: Mapping[str, Any], cargo: LocalArtifacts
) -> Mapping[str, object]:
    spec = with_secrets(router, spec)
    arguments = {"service": service, "spec": spec, **cargo.arguments()}
    resolved = cargo.read_response(router.to_deployment(name, ops.RESOLVE_RUN, arguments))
    cargo.deliver(resolved)
    spec, _, _ = with_networks(router, _pinned(spec, resolved), cargo.external_networks, is_planned=False)
    return {"spec": spec, "node": resolved["node"]}


def prepare_restore(router: Router, name: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the ``arguments`` with a complete spec."""
    with listing_missing_grants(router, name, arguments):
        is_planned = bool(arguments.get("dry_run"))
        spec, _, _ = with_networks(router, with_secrets(router, arguments["spec"]), is_planned=is_planned)
    return {**arguments, "spec": spec}


def _pinned(spec: Mapping[str, Any], resolved: ResolveReply) -> Mapping[str, Any]:
    """Return ``spec`` with the pinned images merged into its services."""
    added = resolved["services"]
    return {
        **spec,
        "services": {name: {**service, **added.get(name, {})} for name, service in spec["services"].items()},
    }
