"""Adds to a spec what it needs to use external secrets and shared networks, and checks its use of those."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gary.core.client.missing_access import MissingAccess
from gary.core.client.routing import Router
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.networks import NetworkReply


Networks = Mapping[str, "NetworkReply | None"]
"""The shared networks of a spec by name, as they were before the deploy. One that was missing is None."""


@contextlib.contextmanager
def listing_missing_grants(router: Router, name: str, arguments: Mapping[str, Any]) -> Iterator[None]:
    """If a secret or network of the spec in ``arguments`` is refused, report all grants that the spec needs.

    If the application itself needs a grant, that one covers the secrets and networks that it already uses.
    """
    try:
        yield
    except MissingAccess as first:
        if first.grants[0].name == name:
            raise
        if own := router.missing_access(name, ops.RESOLVE):
            raise own from first
        shared = (router.missing_access(*used) for used in _shared_deployments(arguments["spec"]))
        grants = [grant for refusal in shared if refusal for grant in refusal.grants]
        from gary.spec.external import PREFIX

        has_secret = any(grant.name.startswith(PREFIX) for grant in grants)
        raise MissingAccess(first.message, grants or first.grants, has_secret_in_spec=has_secret) from first


def with_secrets(router: Router, spec: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return ``spec`` with a reference added to each external secret and config, for nodes to fetch its value."""
    if not _external_files(spec):
        return spec
    spec = copy.deepcopy(spec)
    files = _external_files(spec)
    origins = {name: _origin_of_secret(router, name) for name in sorted({file["external"] for file in files})}
    if missing := [name for name, origin in origins.items() if not origin]:
        message = f"external secret or config not found: {', '.join(map(repr, missing))}; nothing was deployed"
        hint = "; ".join(shell_command("gary secret set {} < FILE", name) for name in missing)
        raise CommandError(ErrorCode.NOT_FOUND, message, hint)
    for file in files:
        file["origin"] = origins[file["external"]]
    return spec


def _origin_of_secret(router: Router, name: str) -> str:
    """Return the reference with which nodes fetch the external secret ``name``, or "" if it is missing."""
    from gary.spec.external import PREFIX

    document = PREFIX + name
    try:
        return router.call(document, ops.SECRET)["origin"]
    except CommandError as error:
        if error.code is ErrorCode.NOT_FOUND:
            return ""
        message = f"cannot use the secret {name!r}: {error.message}"
        if isinstance(error, MissingAccess):
            raise MissingAccess(message, error.grants) from error
        raise CommandError(error.code, message, error.hint.replace("APP", document)) from error


def with_networks(
    router: Router, spec: Mapping[str, Any], external: Container[str] = (), *, is_planned: bool
) -> tuple[Mapping[str, Any], list[str], Networks]:
    """Return ``spec`` with the access keys of its shared networks, notes for the user, and each network's contents.

    Missing networks are created, except in a dry run (``is_planned``). Those that are ``external`` must exist.
    """
    networks = spec.get("networks")
    if not isinstance(networks, list | tuple):
        return spec, [], {}
    known, notes = [], []
    names = [network.get("external_name") if isinstance(network, Mapping) else None for network in networks]
    present = {name: _network(router, name) for name in names if isinstance(name, str) and name}
    if missing := [name for name, found in present.items() if found is None and name in external]:
        raise _missing_networks(missing)
    for network, name in zip(networks, names, strict=True):
        if not isinstance(name, str) or not name:
            known.append(network)
            continue
        found = present[name] or _network(router, name)  # Two keys may have one name.
        if found is None:
            notes.append(f"the shared network {name!r} {'would be' if is_planned else 'was'} created")
        if found is None and not is_planned:
            _create_network(router, name, is_internal=network.get("internal") is True)
            found = _network(router, name)
        known.append({**network, "key": "" if found is None else found["key"]})
    return {**spec, "networks": known}, notes, present


def _missing_networks(names: Sequence[str]) -> CommandError:
    message = f"external network not found: {', '.join(map(repr, names))}; nothing was deployed"
    create = "; ".join(shell_command("gary network create {}", name) for name in names)
    hint = (
        f"if another application's file defines it, give it 'name: {names[0]}' there and deploy that first; "
        f"otherwise run: {create}"
    )
    return CommandError(ErrorCode.NOT_FOUND, message, hint)


def _network(router: Router, name: str) -> NetworkReply | None:
    try:
        return router.call(name, ops.NETWORK)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return None


def _create_network(router: Router, name: str, *, is_internal: bool) -> None:
    from gary.spec import shared_network, to_json

    router.deploy_as_is(name, {"spec": to_json(shared_network(name, is_internal=is_internal))})


def check_domains(spec: Mapping[str, Any], present: Networks) -> None:
    """Raise ``CommandError`` if ``spec`` adds a domain that another application has in a shared network."""
    if taken := {name: apps for found in present.values() if found for name, apps in found["domains"].items() if apps}:
        from gary.spec import from_json
        from gary.spec.domains import declared_domains

        for name in (name for service in from_json(spec).services for name in declared_domains(service)):
            if name in taken and spec["name"] not in taken[name]:
                message = f"cannot use the domain {name}: the application {taken[name][0]} has it"
                hint = "use another domain, or first deploy that application without it"
                raise CommandError(ErrorCode.NAME_TAKEN, message, hint)


def with_network_remarks(answer: DeployReply, spec: Mapping[str, Any], present: Networks) -> DeployReply:
    """Add remarks about DNS names and routing labels in shared networks. A node must have validated ``spec``."""
    if not present:
        return answer
    from gary.spec import from_json
    from gary.spec.name_clashes import AttachedService, clash_warnings
    from gary.spec.routing_labels import label_remarks

    parsed = from_json(spec)
    notes, warnings = label_remarks(
        parsed, {name: bool(found and found["has_proxy"]) for name, found in present.items()}
    )
    attached = {
        name: [
            AttachedService(row["application"], row["service"], frozenset({row["service"], *row["aliases"]}))
            for row in found["services"]
            if row["application"]
        ]
        for name, found in present.items()
        if found
    }
    return with_remarks(answer, notes, [*clash_warnings(parsed, attached), *warnings])


def with_remarks(answer: DeployReply, notes: Sequence[str], warnings: Sequence[str] = ()) -> DeployReply:
    return {**answer, "notes": [*answer["notes"], *notes], "warnings": [*answer["warnings"], *warnings]}


def _shared_deployments(spec: Mapping[str, Any]) -> list[tuple[str, Operation]]:
    """Return the deployment name of each external secret and shared network, with the operation that reads it."""
    from gary.spec.external import PREFIX

    secrets = sorted({PREFIX + file["external"] for file in _external_files(spec)})
    networks = (network.get("external_name") for network in spec.get("networks", ()))
    return [*((name, ops.SECRET) for name in secrets), *((name, ops.NETWORK) for name in networks if name)]


def _external_files(spec: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the external secrets and configs in ``spec``. Malformed entries are skipped; the node rejects them."""
    services, files = spec.get("services"), []
    for service in services.values() if isinstance(services, Mapping) else ():
        if isinstance(service, Mapping) and isinstance(service.get("files"), list):
            files += service["files"]
    if isinstance(backup := spec.get("backup"), Mapping):
        files.append(backup.get("secret"))
    return [file for file in files if isinstance(file, dict) and isinstance(file.get("external"), str)]
