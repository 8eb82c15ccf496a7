"""A key that has lost access to a secret gets no later values, and new members get no replaced ones."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, FailureAction, Spec, Update, to_json
from gary.spec.external import external_files
from simulations.host import Host
from tests.simulations.access.test_external_secrets import DOCUMENT, FILE, holders, put, values
from tests.simulations.support import app, asked, cluster_of, growth, settled

pytestmark = pytest.mark.long

BOB, OTHER_KEY = KeyPair(b"b" * SEED_SIZE_BYTES), KeyPair(b"o" * SEED_SIZE_BYTES)


def on(host: Host, name: str, origin: str = "") -> Spec:
    """Return an application that uses the secret, and has ``host`` as its only member."""
    there = Constraint(attribute="node.hostname", equal=True, value=host.name)
    return app(1, name=name, resilience=1, files=(replace(FILE, origin=origin),), constraints=(there,))


def stored(host: Host, name: str) -> set[bytes]:
    """Return all values of the secret in the host's document of the deployment ``name``."""
    specs = [
        spec for held in host.agent.deployments.values() if held.name == name for spec in held.state.specs.values()
    ]
    payloads = [*(spec.value for spec in specs), *(file.payload for spec in specs for file in external_files(spec))]
    return {payload.data for payload in payloads if payload}


class Scene:
    """The owner's ``shop`` uses the secret on ``first``. Bob has access, and works on ``outside``."""

    def __init__(self, **options: Any) -> None:
        self.cluster = cluster = cluster_of(4, 1, **options)
        self.first, self.second, self.third, self.outside = cluster.hosts
        put(cluster, b"first")
        settled(cluster, on(self.first, "shop"), self.first)
        assert cluster.run_until(lambda: holders(cluster, DOCUMENT) == {self.first.name}, 60.0)
        self.grant(DOCUMENT, BOB)
        self.origin = self.run(BOB, self.outside, ops.SECRET, {"app": DOCUMENT})["origin"]

    def run(self, key: KeyPair, host: Host, operation: ops.Operation, arguments: Any) -> Any:
        *_, answer = self.cluster.operator(host, key).command(operation, arguments)
        self.cluster.run(5.0)
        return answer

    def deploy(self, key: KeyPair, spec: Spec, host: Host) -> None:
        self.run(key, host, ops.DEPLOY, {"spec": to_json(spec)})

    def grant(self, name: str, key: KeyPair, host: Host | None = None) -> None:
        credential = self.cluster.operator(self.outside, key).credential(name)
        self.cluster.answer(host or self.first, "grant", {"app": name, "operator": credential})

    def revoke(self, name: str, key: KeyPair = BOB, host: Host | None = None) -> None:
        self.cluster.answer(host or self.first, "grant", {"app": name, "operator": key.public.hex(), "revoke": True})
        self.cluster.run(2.0)

    def set(self, value: bytes) -> None:
        put(self.cluster, value)
        self.cluster.run(20.0)


def test_a_revoked_user_cannot_attach_a_secret_with_its_old_origin() -> None:
    scene = Scene()
    scene.revoke(DOCUMENT)
    for host, message in ((scene.outside, "timed out fetching"), (scene.first, "origin of the secret .* is outdated")):
        with pytest.raises(CommandError, match=message):
            list(asked(scene.cluster, host, "deploy", {"spec": to_json(on(host, "blog", scene.origin))}))
    assert holders(scene.cluster, DOCUMENT) == {scene.first.name}


def test_an_origin_from_after_one_revocation_ends_with_the_next() -> None:
    scene = Scene()
    scene.grant(DOCUMENT, OTHER_KEY)
    scene.revoke(DOCUMENT)
    origin = scene.run(OTHER_KEY, scene.outside, ops.SECRET, {"app": DOCUMENT})["origin"]
    scene.revoke(DOCUMENT, OTHER_KEY)
    with pytest.raises(CommandError, match="timed out fetching"):
        list(asked(scene.cluster, scene.outside, "deploy", {"spec": to_json(on(scene.outside, "blog", origin))}))


@pytest.mark.parametrize("heir", ["nobody", "another key of the user", "the owner, who never deployed it"])
def test_only_the_application_of_a_revoked_user_stops_getting_values_and_nothing_restarts(heir: str) -> None:
    scene = Scene()
    cluster = scene.cluster
    scene.deploy(BOB, on(scene.second, "blog"), scene.second)
    started = cluster.started()
    scene.revoke(DOCUMENT)
    if heir != "nobody":
        scene.grant("blog", OTHER_KEY if heir.startswith("another") else cluster.operator_key, scene.second)
        scene.revoke("blog", host=scene.second)
    cluster.run(5.0)
    assert cluster.started() == started
    scene.set(b"second")
    assert (values(cluster, [scene.first]), values(cluster, [scene.second])) == ([b"second"], [b"first"])
    assert "gets no new values" in repr(list(asked(cluster, scene.second, "events", {"app": "blog"})))
    assert cluster.run_until(lambda: holders(cluster, DOCUMENT) == {scene.first.name}, 90.0)
    assert growth(cluster, 40.0) == []


def test_a_shared_application_gets_values_again_once_the_user_is_revoked_there_too() -> None:
    scene = Scene()
    scene.grant("shop", BOB)
    scene.deploy(BOB, on(scene.first, "shop"), scene.outside)
    scene.revoke(DOCUMENT)
    scene.set(b"second")
    assert values(scene.cluster) == [b"first"]
    with pytest.raises(CommandError, match="has lost access"):
        scene.deploy(scene.cluster.operator_key, on(scene.first, "shop"), scene.first)
    scene.revoke("shop")
    for number in range(3):
        scene.set(b"%d" % number)
        assert values(scene.cluster) == [b"%d" % number]


def test_after_a_revocation_the_secret_reaches_new_applications_and_new_members() -> None:
    scene = Scene()
    cluster = scene.cluster
    scene.deploy(cluster.operator_key, app(1, name="blog", resilience=1, files=(FILE,)), scene.second)
    scene.revoke(DOCUMENT)
    scene.deploy(cluster.operator_key, on(scene.third, "wiki"), scene.third)
    cluster.answer(scene.second, "scale", {"app": "blog", "services": {"web": 4}})
    assert cluster.run_until(lambda: holders(cluster, DOCUMENT) >= holders(cluster, "blog") > {scene.outside.name}, 30)
    scene.set(b"second")
    assert cluster.run_until(lambda: values(cluster) == [b"second"] * 6, 60.0)


def test_new_members_get_only_the_replaced_values_that_a_rollback_can_bring_back() -> None:
    cluster = cluster_of(3, 1)
    first = cluster.hosts[0]
    put(cluster, b"0")
    there = Constraint(attribute="node.hostname", equal=True, value=first.name)
    settled(cluster, app(1, resilience=1, files=(FILE,), constraints=(there,)), first)
    for number in range(1, 6):
        put(cluster, b"%d" % number)
        cluster.run(15.0)
    settled(cluster, app(3, files=(FILE,)), first)
    cluster.run(5.0)
    for newcomer in cluster.hosts[1:]:
        assert stored(newcomer, DOCUMENT) == {b"5"}
        assert stored(newcomer, "shop") == {b"3", b"4", b"5"}
    cluster.answer(cluster.hosts[1], "rollback", {"app": "shop", "generation": 4})
    assert cluster.run_until(lambda: values(cluster) == [b"3"], 60.0)


def test_a_revocation_does_not_retry_a_failed_update() -> None:
    scene = Scene()
    cluster, spec = scene.cluster, on(scene.first, "shop")
    scene.first.engine.behave("broken", Behaviour(ends_after_s=3.0))
    update = Update(failure_action=FailureAction.ROLLBACK, monitor_s=10.0)
    cluster.deploy(scene.first, replace(spec, services=(replace(spec.services[0], image="broken", update=update),)))
    cluster.run(60.0)
    before = cluster.answer(scene.first, "history", {"app": "shop"}), cluster.started()
    scene.revoke(DOCUMENT)
    cluster.run(20.0)
    assert (cluster.answer(scene.first, "history", {"app": "shop"}), cluster.started()) == before
    scene.set(b"second")
    assert values(cluster) == [b"second"]


def test_a_deploy_after_a_revocation_also_counts_at_the_next_one() -> None:
    scene = Scene()
    cluster, colleague = scene.cluster, KeyPair(b"c" * SEED_SIZE_BYTES)
    for name, key in (("shop", BOB), ("shop", colleague), (DOCUMENT, OTHER_KEY)):
        scene.grant(name, key)
    scene.revoke("shop")
    scene.revoke(DOCUMENT)
    started = cluster.started()
    scene.deploy(cluster.operator_key, on(scene.first, "shop"), scene.first)
    scene.revoke(DOCUMENT, OTHER_KEY)
    assert cluster.started() == started
    scene.set(b"second")
    assert values(cluster) == [b"second"]


@pytest.mark.parametrize("ending", ["expiry", "revocation for the cluster"])
def test_a_key_that_loses_its_role_gets_no_new_values_but_a_viewer_withholds_none(ending: str) -> None:
    scene = Scene()
    cluster, client = scene.cluster, scene.cluster.operator(scene.outside, OTHER_KEY)
    viewer = cluster.operator(scene.outside, BOB).credential("shop")
    cluster.answer(scene.first, "grant_role", {"app": "shop", "operator": viewer, "role": "view"})
    if ending == "expiry":
        terms = {"app": DOCUMENT, "operator": client.credential(DOCUMENT), "role": "deploy", "expires_s": 60}
        cluster.answer(scene.first, "grant_role", terms)
    else:
        cluster.answer(scene.first, "grant_cluster", {"operator": client.credential(""), "role": "deploy"})
    scene.deploy(OTHER_KEY, on(scene.second, "blog"), scene.second)
    scene.set(b"second")
    if ending != "expiry":
        cluster.answer(scene.first, "grant_cluster", {"operator": OTHER_KEY.public.hex(), "revoke": True})
    cluster.run(60.0)
    scene.set(b"third")
    assert b"third" in stored(scene.first, "shop")
    assert stored(scene.second, "blog") == {b"first", b"second"}
