"""Map the modules and classes of released Gary versions to their current names.

To rename something that agents and the driver exchange, add it to the ``Moves`` of the newest release. This covers
older releases too, because the moves of all later releases also apply to them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.resources import files
from pkgutil import iter_modules
from typing import Final

from simulations.releases.archive import releases

Place = tuple[str, str]
"""The location of a class or function: its module and its name."""


@dataclass(frozen=True)
class Moves:
    """The modules and classes that were renamed between a release and the next version, from old name to new.

    A key of ``modules`` also covers its submodules. The longest matching key is used.
    """

    modules: Mapping[str, str] = field(default_factory=dict)
    classes: Mapping[Place, Place] = field(default_factory=dict)

    def forward(self, place: Place) -> Place:
        return _moved(place, self.modules, self.classes)

    def back(self, place: Place) -> Place:
        modules = {new: old for old, new in self.modules.items()}
        return _moved(place, modules, {new: old for old, new in self.classes.items()})


def _grouped(package: str, *subjects: str) -> dict[str, str]:
    """Map the modules that were directly in ``package`` to the subpackages ``subjects`` that have them now."""
    return {
        f"{package}.{module.name}": f"{package}.{subject}.{module.name}"
        for subject in subjects
        for module in iter_modules([str(files(package) / subject)])
    }


_DEPLOYMENT_SUBJECTS: Final = (
    "containers",
    "data",
    "documents",
    "generations",
    "health",
    "jobs",
    "networks",
    "scheduling",
)
_PLACEMENT: Final = "gary.core.deployments.scheduling.placement"
_MOVES_AFTER: Final = {
    "0.1.0": Moves(
        modules={
            "gary": "gary.core",
            **{f"gary.{stayed}": f"gary.{stayed}" for stayed in ("errors", "identity", "runtime", "spec")},
            "gary.deployments.view": "gary.core.deployments.cluster_view",
            "gary.deployments.volunteering": "gary.core.deployments.placement",
            "gary.trust.notary": "gary.core.notary",
            "gary.storage": "gary.storage.base",
        },
        classes={
            ("gary.deployments.view", "View"): ("gary.core.deployments.cluster_view", "ClusterView"),
            ("gary.deployments.state", "Membership"): ("gary.core.deployments.state", "DocumentMember"),
            ("gary.doctor", "DiskFacts"): ("gary.core.questions", "DiskFacts"),
            ("gary.effects", "Dial"): ("gary.core.questions", "Dial"),
            ("gary.effects", "Inspect"): ("gary.core.questions", "InspectDisk"),
            ("gary.effects", "Knock"): ("gary.core.questions", "Knock"),
            ("gary.effects", "Renew"): ("gary.core.questions", "ShowCredentials"),
        },
    ),
    "0.2.0": Moves(
        modules={
            "gary.core.abilities": "gary.core.capabilities",
            "gary.content": "gary.transfer",
            "gary.core.absentees": "gary.core.agent_restart_grace",
            "gary.core.advertisements": "gary.core.node_profile",
            "gary.core.content.copies": "gary.core.content.replication",
            "gary.core.content.fellows": "gary.core.content.peer_requests",
            "gary.core.content.needs": "gary.core.content.artifacts",
            "gary.core.content.questions": "gary.core.content.io_requests",
            "gary.core.deployments.allocation": "gary.core.deployments.address_allocation",
            "gary.core.deployments.connections": "gary.core.deployments.host_networks",
            "gary.core.deployments.networks": "gary.core.deployments.address_claims",
            "gary.core.deployments.wiring": "gary.core.deployments.attachments",
            "gary.core.notary": "gary.core.certificate_requests",
            "gary.core.paths": "gary.core.path_search",
            "gary.core.policy": "gary.core.host_policy",
            "gary.core.questions": "gary.core.io_requests",
            "gary.core.records": "gary.core.stored_records",
            "gary.core.trust.applicant": "gary.core.trust.join_client",
            "gary.core.trust.application": "gary.core.trust.join_request",
            "gary.core.trust.standing": "gary.core.trust.state",
            "gary.core.trust.statements": "gary.core.trust.ledger_entries",
            "gary.core.trust.succession": "gary.core.trust.ca_rotation",
        },
        classes={
            ("gary.core.abilities", "Abilities"): ("gary.core.capabilities", "Capabilities"),
            ("gary.core.absentees", "Absentees"): ("gary.core.agent_restart_grace", "AgentRestartGrace"),
            ("gary.content.base", "Login"): ("gary.transfer.base", "RegistryCredentials"),
            ("gary.core.content.needs", "Parcel"): ("gary.core.content.artifacts", "Artifact"),
            ("gary.core.content.questions", "AskRegistry"): ("gary.core.content.io_requests", "QueryRegistry"),
            ("gary.core.content.questions", "LayDown"): ("gary.core.content.io_requests", "PrepareMounts"),
            ("gary.core.content.questions", "LookAtImage"): ("gary.core.content.io_requests", "InspectImage"),
            ("gary.core.deployments.addresses", "Guest"): ("gary.core.deployments.addresses", "SharedEndpoint"),
            ("gary.core.deployments.assignment", "Keeping"): ("gary.core.deployments.assignment", "SlotAssignment"),
            ("gary.core.deployments.placement", "Room"): ("gary.core.deployments.placement", "AvailableResources"),
            ("gary.core.deployments.reconciler", "Slate"): ("gary.core.deployments.restart_backoff", "RestartState"),
            ("gary.core.deployments.state", "Ending"): ("gary.core.deployments.state", "TerminalStatus"),
            ("gary.core.deployments.state", "Trial"): ("gary.core.deployments.state", "UpdateStatus"),
            ("gary.core.deployments.wiring", "Wiring"): ("gary.core.deployments.attachments", "NetworkAttachments"),
            ("gary.core.notary", "Found"): ("gary.core.certificate_requests", "CreateCa"),
            ("gary.core.notary", "Founded"): ("gary.core.certificate_requests", "CaCreated"),
            ("gary.core.notary", "Succeed"): ("gary.core.certificate_requests", "RotateCa"),
            ("gary.core.notary", "Succeeded"): ("gary.core.certificate_requests", "CaRotated"),
            ("gary.core.paths", "Sought"): ("gary.core.path_search", "HashedPath"),
            ("gary.core.questions", "Ask"): ("gary.core.io_requests", "RequestIo"),
            ("gary.core.questions", "Knock"): ("gary.core.io_requests", "SendJoinRequest"),
            ("gary.core.questions", "SeeAddresses"): ("gary.core.io_requests", "ListRoutes"),
            ("gary.core.questions", "ShapeNetwork"): ("gary.core.io_requests", "ApplyNetwork"),
            ("gary.core.questions", "ShowCredentials"): ("gary.core.io_requests", "InstallCredentials"),
            ("gary.core.questions", "TryPort"): ("gary.core.io_requests", "ProbePort"),
            ("gary.core.questions", "TryTunnel"): ("gary.core.io_requests", "ProbeTunnel"),
            ("gary.core.questions", "Unanswered"): ("gary.core.io_requests", "IoFailure"),
            ("gary.core.trust.application", "Application"): ("gary.core.trust.join_request", "JoinRequest"),
            ("gary.core.trust.envelope", "Order"): ("gary.core.trust.envelope", "SignedCommand"),
            ("gary.core.trust.standing", "Standing"): ("gary.core.trust.state", "TrustState"),
        },
    ),
    "0.14.0": Moves(modules=_grouped("gary.core.deployments", *_DEPLOYMENT_SUBJECTS)),
    "0.15.0": Moves(
        modules=_grouped("gary.core", "host", "io", "messaging", "networks", "stored")
        | _grouped("gary.core.commands", "deploy", "replies"),
        classes={
            (_PLACEMENT, name): ("gary.core.host.resources", name) for name in ("AvailableResources", "Requirement")
        },
    ),
    "0.16.0": Moves(
        modules={"gary.other_containers": "gary.runtime.other_containers", "gary.spec.pins": "gary.image_pins"}
    ),
}


def released(version: str, place: Place) -> Place:
    """Return the module and name that a current class or function had in the release ``version``."""
    for moves in reversed(_moves_since(version)):
        place = moves.back(place)
    return place


def present(version: str, place: Place) -> Place:
    """Return the current module and name of a class from the release ``version``."""
    for moves in _moves_since(version):
        place = moves.forward(place)
    return place


def _moves_since(version: str) -> list[Moves]:
    versions = releases()
    return [_MOVES_AFTER.get(later, Moves()) for later in versions[versions.index(version) :]]


def _moved(place: Place, modules: Mapping[str, str], classes: Mapping[Place, Place]) -> Place:
    if place in classes:
        return classes[place]
    module, name = place
    fitting = [key for key in modules if module == key or module.startswith(f"{key}.")]
    if not fitting:
        return place
    key = max(fitting, key=len)
    return modules[key] + module.removeprefix(key), name
