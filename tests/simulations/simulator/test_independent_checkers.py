"""Checkers take their expectations from the scenario and the virtual hosts, not from the product's decisions."""

from __future__ import annotations

import ast
import importlib
from dataclasses import fields, replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import simulations
from gary.core.deployments.containers.exit_records import Exits
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.service_versions import ServiceVersions
from gary.core.deployments.networks.network_use import NetworkUse
from gary.core.deployments.updates.update_records import Updates
from gary.core.deployments.volumes.claims import order
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.deployments.volumes.slot_data import SlotData
from gary.model.identity import Generation
from gary.spec import Constraint, Mode, Mount, MountType, Partition, Service, Spec
from simulations.checkers.absence import _is_unjustified_withdrawal
from simulations.checkers.expected import colocated_slots, expected_slots, replica_slots
from simulations.run import Run
from simulations.scenarios.library import Source
from tests.simulations.support import app, cluster_of, settled

SIMULATIONS = Path(simulations.__file__).parent
SOURCES = [*sorted((SIMULATIONS / "checkers").glob("*.py")), SIMULATIONS / "observer.py"]
COMPARE_RESULTS = ("decisions.py", "resting.py")
"""These run the product's decisions for two members, or in part and in full, and only expect equal results."""

DATA_MODULES = {
    *(f"gary.core.deployments.documents.{name}" for name in ("document", "document_entries", "state")),
    *(f"gary.core.deployments.documents.{name}" for name in ("members", "promises")),
    *("gary.core.deployments.networks.address_holds", "gary.core.deployments.updates.update_records"),
}
DECODERS = {
    *("author_of", "open_change", "decode", "decode_message", "encode", "from_json", "external_files"),
    *("service_of", "node_id_of", "volume_name", "default_host_name", "read_snapshot", "short_id"),
    *("decode_saved", "read_groups", "read_homes", "unpack"),
}
"""The only functions of the product that checkers may import. They convert data or build names."""
REPORTS = {"verdict"}
"""What the product tells users. A checker compares that with its own expectation."""
LOOKUPS = {"spec", "effective", "name", "value", "service", "promise", "promises_of", "by_slot"}
IDENTITY_OF_VERSIONS = {"fingerprints", "is_current", "rolled_back"}
"""Checkers follow updates by these. ``Promises`` and ``Acknowledged`` check the outcome against images and commands."""
PARTS = {"versions": ServiceVersions, "data": SlotData, "network": NetworkUse, "updates": Updates, "exits": Exits}
DECIDED_BY_STATE = {name for kind in (State, *PARTS.values()) for name in vars(kind) if not name.startswith("_")} - {
    *PARTS,
    *(field.name for field in fields(State)),
    *LOOKUPS,
    *IDENTITY_OF_VERSIONS,
}


def decision_code_in(source):
    """Return the names of the product's decision code that ``source`` uses."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            found += [alias.name for alias in node.names if alias.name.startswith(("gary", "gossip", "crdt"))]
        elif isinstance(node, ast.ImportFrom) and node.module.startswith(("gary", "gossip", "crdt")):
            decides = node.module.startswith("gary.core.deployments") and node.module not in DATA_MODULES
            for alias in node.names:
                kind = type(getattr(importlib.import_module(node.module), alias.name, ast)).__name__
                if decides or (
                    kind.endswith(("function", "module", "wrapper")) and alias.name not in DECODERS | REPORTS
                ):
                    found.append(alias.name)
        elif isinstance(node, ast.Attribute) and node.attr in {*DECIDED_BY_STATE, "situation", "view"}:
            owner = ast.unparse(node.value).rpartition(".")[2]
            if owner in ("state", "own", *PARTS) or node.attr in ("situation", "view"):
                found.append(node.attr)
    return found


@pytest.mark.parametrize("file", [file for file in SOURCES if file.name not in COMPARE_RESULTS], ids=lambda f: f.stem)
def test_a_checker_uses_no_decision_code_of_the_product(file):
    assert decision_code_in(file.read_text()) == []


@pytest.mark.parametrize(
    "source",
    [
        "from gary.core.deployments.scheduling.assignment import wanted_slots",
        "from gary.core.deployments.scheduling import assignment",
        "import gary.core.deployments.scheduling.assignment",
        "from gary.spec import has_home",
        "deployment.state.replicas",
        "deployment.state.data.has_data(slot)",
        "deployment.situation()",
    ],
)
def test_decision_code_in_a_checker_is_noticed(source):
    assert len(decision_code_in(source)) == 1


def test_a_product_that_wants_one_replica_too_few_fails_the_run(monkeypatch):
    monkeypatch.setattr(
        State, "replicas", property(lambda state: tuple(replica_slots(state.spec)[:-1]) if state.spec else ())
    )
    scenario = (
        'for = "5s"\nhosts = [{ count = 3 }]\ndeployments = [{ replicas = 4 }]\nexpect = { whole-within = "5s" }\n'
    )
    result = Run(Source("four.toml", scenario).read()).run_to_completion()
    unreported = {finding.said for finding in result.findings if finding.check == "problems"}
    assert {said.rpartition(", ")[2] for said in unreported} == {"although web/4 does not run"}
    others = [finding.said for finding in result.findings if finding.said not in unreported]
    assert [said.startswith("web/4 has 0 running containers") for said in others] == [True]


@pytest.mark.long
def test_a_global_service_is_expected_on_the_hosts_that_meet_its_constraints():
    cluster = cluster_of(3, 1)
    spec = app(1, mode=Mode.GLOBAL, constraints=(Constraint("node.hostname", False, "n1"),))
    settled(cluster, spec)
    expected = [f"web/{cluster.hosts[index].node}" for index in (0, 2)]
    assert expected_slots(spec, cluster.hosts) == expected
    assert sorted(cluster.running()) == sorted(expected)


@st.composite
def specs_with_shared_volumes(draw):
    volumes = st.dictionaries(st.sampled_from("xyz"), st.booleans(), max_size=2)
    services = []
    for name in "abcd":
        mounts = (Mount(MountType.VOLUME, source, f"/{source}", read_only=ro) for source, ro in draw(volumes).items())
        services.append(
            Service(name, image="img", replicas=draw(st.integers(0, 3)), mounts=tuple(mounts), partition=Partition.HOLD)
        )
    return Spec("shop", tuple(services))


@given(specs_with_shared_volumes())
def test_the_checkers_and_the_product_agree_on_which_slots_share_a_host(spec):
    state = State(specs={Generation("a" * 32, 1, "b" * 32): spec})
    for slot in replica_slots(spec):
        assert sorted(colocated_slots(spec, slot)) == sorted(slots_on_same_host(state, slot))


def test_a_failing_replica_may_be_withdrawn_only_if_its_data_is_elsewhere() -> None:
    cluster = settled(cluster_of(1, seed=1), app(1))
    (host,) = cluster.hosts
    (state,) = (deployment.state for deployment in host.agent.deployments.values())
    withdrawn = replace(state.promise(host.node, "web/1"), state=PromiseState.WITHDRAWN)
    assert _is_unjustified_withdrawal(state, host, withdrawn, PromiseState.FAILING)


def test_only_a_reader_that_does_not_serve_may_follow_its_released_data_at_once() -> None:
    data = Mount(MountType.VOLUME, "data", "/data")
    web = Service("web", image="img", replicas=2, mounts=(data,))
    reader = Service("reader", image="img", mounts=(replace(data, read_only=True),))
    cluster = settled(cluster_of(1, seed=1), Spec("shop", (web, reader), 1))
    (host,) = cluster.hosts
    (state,) = (deployment.state for deployment in host.agent.deployments.values())
    withdrawn = replace(state.promise(host.node, "reader/1"), state=PromiseState.WITHDRAWN)

    def is_reported(moved: str, was: PromiseState) -> bool:
        return _is_unjustified_withdrawal(
            replace(state, volume_claims=(order(moved, 1, "f" * 32),)), host, withdrawn, was
        )

    assert not is_reported("web/1", PromiseState.STARTING)
    assert is_reported("web/1", PromiseState.HEALTHY)
    assert is_reported("web/2", PromiseState.STARTING)
