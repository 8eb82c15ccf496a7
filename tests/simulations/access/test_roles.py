"""What keys with a role can and cannot do, and how their access ends. ``test_callers.py`` tries every operation."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.deployments.documents.membership_proofs import is_proven, proof
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS, Caller
from gary.spec import Backup, Hook, Mount, MountType, Restore, RuntimeName, shared_network, to_json
from gary.spec.repositories import secret_file
from simulations.content.placeholders import external
from tests.simulations.images.test_content import ONE
from tests.simulations.support import app, cluster_of, is_whole, settled

KEY, THIRD = KeyPair(b"k" * 32), KeyPair(b"t" * 32)
HOST_MOUNT = (Mount(MountType.BIND, "/etc", "/host"),)
LIMIT_S = 2.0


class Scene:
    """``first`` and ``second`` run ``shop``, and ``outsider`` does not."""

    def __init__(self, **service):
        self.cluster = cluster = cluster_of(3, 1)
        self.first, self.second, self.outsider = cluster.hosts
        cluster.answer(self.outsider, "drain", {})
        self.spec = app(2, resilience=2, replicas_per_node_max=1, **service)
        settled(cluster, self.spec)

    def grant(self, role, name="shop", expires_s=None, key=KEY, by=None):
        """Grant a role for ``name``, or for the cluster if that is empty."""
        terms = {"operator": self.cluster.operator(self.first, key).credential(name), "role": role}
        operation, scope = ("grant_role", {"app": name}) if name else ("grant_cluster", {})
        arguments = {**terms, "expires_s": expires_s, **scope}
        answer = self.run(operation, by, **arguments) if by else self.cluster.answer(self.first, operation, arguments)
        self.cluster.run(3.0)
        return answer

    def revoke(self, name="shop"):
        arguments = {"operator": KEY.public.hex(), "revoke": True}
        if name:
            return self.cluster.answer(self.first, "grant", {**arguments, "app": name})
        return self.cluster.answer(self.outsider, "grant_cluster", arguments)

    def client(self, key=KEY, host=None):
        return self.cluster.operator(host or self.first, key, key_socket=True)

    def run(self, operation, by=KEY, host=None, **arguments):
        *_, answer = {}, *self.client(by, host).command(OPERATIONS[operation], arguments)
        return answer

    def refusal(self, operation, host=None, **arguments):
        with pytest.raises(CommandError) as refused:
            self.run(operation, KEY, host, **arguments)
        assert refused.value.code is ErrorCode.REFUSED, refused.value
        return refused.value.message

    def changed(self, **service):
        return replace(self.spec, services=(replace(self.spec.services[0], **service),))

    def has_ticket(self):
        return any(KEY.public.hex() in each.owner for each in self.second.content_store.permits.values())

    def open_streams(self):
        """Follow the events, and get a ticket for a container on another member. Return whether each is still open."""
        (slot,) = (promise.slot for promise in self.state.promises_of(self.second.node))
        self.run("container_ticket", app="shop", slot=slot, kind="exec")
        before = set(self.first.replies)
        client = self.cluster.operator(self.first, KEY, wait_s=1.0, key_socket=True)
        with pytest.raises(TimeoutError):
            list(client.command(ops.EVENTS, {"app": "shop", "follow": True}))
        (number,) = set(self.first.replies) - before
        return lambda: (not any(reply.last for reply in self.first.replies[number]), self.has_ticket())

    @property
    def state(self):
        return next(each.state for each in self.first.agent.deployments.values() if each.name == "shop")


@pytest.mark.long
@pytest.mark.parametrize("scope", ["shop", ""], ids=["application", "cluster"])
@pytest.mark.parametrize("through", ["first", "outsider"])
def test_the_key_socket_gives_only_what_the_key_has(scope, through):
    scene = Scene()
    host = getattr(scene, through)
    assert "not authorized" in scene.refusal("status", host=host, app="shop")
    assert (scene.run("ps", host=host)["deployments"], len(scene.run("ps", host=host)["withheld"])) == ([], 1)
    scene.grant("view", scope)
    assert scene.run("status", host=host, app="shop")["state"] == "whole"
    assert [row["name"] for row in scene.run("ps", host=host)["deployments"]] == ["shop"]
    assert "with the role deploy: it has the role view" in scene.refusal("stop", host=host, app="shop")


def test_a_viewer_sees_no_value_of_the_environment_and_no_secret_of_the_document():
    scene = Scene(environment=(("PASSWORD", "first-canary"),))
    settled(scene.cluster, scene.changed(environment=(("PASSWORD", "second-canary"),)))
    scene.cluster.answer(scene.first, "deploy", {"spec": to_json(secret := external("token"))})
    scene.grant("view", "")
    hidden = ["canary", secret.value.data.decode()]
    for each in scene.first.agent.deployments.values():
        hidden += [*each.state.instances, *(grant.watchword.hex() for grant in each.state.operators.values())]
    shown = [scene.run("ps"), scene.run("trust"), list(scene.client().command(ops.EVENTS, {}))]
    for operation in OPERATIONS.values():
        for name in ("shop", secret.name) if operation.path and operation.handler_for(Caller.VIEWER) else ():
            try:
                shown.append(list(scene.client().command(operation, {"app": name, "slot": "web/1"})))
            except CommandError as error:
                shown.append(error.to_json())
    assert "PASSWORD" in json.dumps(shown)
    assert [value for value in hidden if value in json.dumps(shown)] == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ({"mounts": HOST_MOUNT}, "mounts /etc"),
        ({"privileged": True}, "privileged"),
        ({"post_start": (Hook(("id",), privileged=True),)}, "hook"),
        ({"pid_mode": "host"}, "pid: host"),
        ({"cap_add": ("BPF",)}, "capability:BPF"),
        ({"runtime": RuntimeName.ANY, "command": ("id",)}, "plain process"),
        ({"mounts": (Mount(MountType.VOLUME, "", "/d", external_name="blog_db"),)}, "volume:blog_db"),
        ({"mounts": (Mount(MountType.VOLUME, "d", "/d", external_name="blog_db"),)}, "'name' of a volume"),
        ({"docker_socket": "/run/docker.sock"}, "x-gary.docker_socket"),
        ({"mounts": (Mount(MountType.VOLUME, "d", "/d", options=(("device", "/"), ("o", "bind"))),)}, "mounts /"),
        ({"image": "blog-web"}, "only a host can have it"),
    ],
)
def test_a_deployer_gains_no_access_by_a_file_or_by_run(service, reason):
    scene = Scene()
    scene.grant("deploy")
    spec = to_json(scene.changed(**service))
    assert reason in scene.refusal("deploy", spec=spec)
    assert reason in scene.refusal("run", app="shop", service="web", spec=spec)
    assert scene.state.spec == scene.spec


def test_a_deployer_keeps_or_drops_an_admins_log_driver_but_chooses_none():
    syslog = {"log_driver": "syslog", "log_options": (("syslog-address", "udp://192.0.2.1:514"),)}
    scene = Scene(**syslog)
    scene.grant("deploy")
    scene.run("restart", app="shop")
    scene.run("deploy", spec=to_json(scene.changed(environment=(("VERSION", "2"),))))
    for other in ({"log_options": (("syslog-address", "unix:///run/other.sock"),)}, {"log_driver": "gelf"}):
        assert "changes the logging of web" in scene.refusal("deploy", spec=to_json(scene.changed(**other)))
        assert "logging" in scene.refusal("run", app="shop", service="web", spec=to_json(scene.changed(**other)))
    scene.run("deploy", spec=to_json(scene.changed(log_driver="local", log_options=())))
    assert "log-driver:syslog" in scene.refusal("deploy", spec=to_json(scene.spec))


@pytest.mark.long
def test_a_deployer_keeps_but_does_not_choose_a_backup_repository():
    scene = Scene()
    scene.grant("deploy")
    backup = Backup("/srv/backups", secret_file("backup", value=b"RESTIC_PASSWORD=x\n"))
    chosen = replace(scene.changed(mounts=(Mount(MountType.VOLUME, "db_data", "/d"),)), backup=backup)
    assert "backup repository" in scene.refusal("deploy", spec=to_json(chosen))
    assert "backup repository" in scene.refusal("backups", app="shop", repository="/srv/other", secret="x")
    settled(scene.cluster, chosen)
    mounts = (*chosen.services[0].mounts, Mount(MountType.VOLUME, "uploads", "/u"))
    assert scene.run("deploy", spec=to_json(replace(scene.changed(mounts=mounts), backup=backup)))["generation"] == 3


@pytest.mark.long
def test_a_deployer_cannot_enter_or_bring_back_containers_with_host_access():
    scene = Scene(privileged=True)
    scene.grant("deploy")
    enter = {"app": "shop", "slot": "web/1", "kind": "exec"}
    assert "has host access" in scene.refusal("container_ticket", **enter)
    assert "has host access" in scene.refusal("run", app="shop", service="web")
    scene.cluster.deploy(scene.first, scene.changed(privileged=False))
    assert "has host access" in scene.refusal("container_ticket", **enter)
    assert scene.cluster.run_until(lambda: is_whole(scene.cluster, scene.first), 60.0)
    assert scene.run("container_ticket", **enter)["slot"] == "web/1"
    assert "privileged" in scene.refusal("container_ticket", **enter, privileged=True)
    assert "would have host access" in scene.refusal("rollback", app="shop", generation=1)


@pytest.mark.long
@pytest.mark.parametrize("scope", ["shop", ""], ids=["application", "cluster"])
def test_a_backup_that_a_deployer_may_have_written_gives_no_host_access(scope):
    scene = Scene()
    backup = Backup("/srv/backups", secret_file("backup", value=b"RESTIC_PASSWORD=x\n"))
    forged = replace(scene.changed(privileged=True), backup=backup, restore=Restore("a" * 8, "b" * 8, ()))
    scene.grant("deploy", scope)
    assert "with the role admin" in scene.refusal("restore", app="shop", spec=to_json(forged))
    scene.revoke(scope)
    scene.cluster.run(3.0)
    with pytest.raises(CommandError, match="cannot restore shop: the service web would have host access"):
        list(scene.cluster.operator(scene.first).use_backups(ops.RESTORE, "shop", {"spec": to_json(forged)}))


@pytest.mark.long
def test_a_deployer_does_not_get_the_image_that_a_host_has_under_a_name():
    scene = Scene()
    scene.cluster.transfer_service.give(scene.first, "blog-web", ONE)
    arguments, nothing = {"spec": to_json(scene.changed(image="blog-web"))}, LocalArtifacts(None, lambda line: None)
    scene.grant("deploy")
    with pytest.raises(CommandError, match="only a host can have it"):
        scene.client().deploy(arguments, nothing)
    scene.grant("admin")
    assert scene.client().deploy(arguments, nothing)["images"] == [{"name": "blog-web", "origin": "local"}]


@pytest.mark.long
def test_a_deployer_uses_a_secret_but_cannot_change_it():
    scene, secret = Scene(), external("token")
    scene.cluster.answer(scene.first, "deploy", {"spec": to_json(secret)})
    scene.grant("deploy", secret.name)
    assert scene.run("secret", app=secret.name)["origin"]
    assert "changes a secret" in scene.refusal("deploy", spec=to_json(external("token", "other")))


@pytest.mark.long
def test_only_a_key_for_the_cluster_creates_an_application_and_gets_no_lasting_access_to_it():
    scene, blog = Scene(), app(1, name="blog", resilience=1, pin=ONE)
    scene.grant("admin")
    assert "not authorized for the cluster" in scene.refusal("deploy", spec=to_json(blog))
    scene.grant("deploy", "")
    assert "host access" in scene.refusal("deploy", spec=to_json(app(1, name="blog", pin=ONE, mounts=HOST_MOUNT)))
    scene.run("deploy", spec=to_json(blog))
    scene.run("deploy", spec=to_json(shared_network("proxy", is_internal=False)))
    assert scene.run("status", app="blog")["operators"] == []


@pytest.mark.long
@pytest.mark.parametrize("scope", ["shop", ""], ids=["application", "cluster"])
def test_a_key_grants_nothing_that_outlasts_its_own_access(scope):
    scene = Scene()
    scene.grant("admin", scope, 3600)
    for expires_s in (None, 3600):
        with pytest.raises(CommandError, match="longer than your own"):
            scene.grant("view", scope, expires_s, THIRD, by=KEY)
    unlimited = {"app": "shop", "operator": scene.client(THIRD).credential("shop")}
    assert "longer than your own" in scene.refusal("grant", **unlimited)
    assert scene.refusal("admit", key=THIRD.public.hex(), expires_s=60)
    scene.grant("view", scope, 3000, THIRD, by=KEY)
    assert scene.run("status", THIRD, app="shop")["name"] == "shop"


@pytest.mark.long
@pytest.mark.parametrize("scope", ["shop", ""], ids=["application", "cluster"])
@pytest.mark.parametrize("ending", ["revocation", "reduction", "expiry"])
def test_lost_access_ends_streams_in_time_and_stays_lost_after_restarts(scope, ending):
    scene = Scene()
    cluster, granted = scene.cluster, scene.grant("deploy", scope, 20 if ending == "expiry" else None)
    are_open = scene.open_streams()
    if ending == "expiry":
        cluster.run(granted["expires_at"] - scene.first.agent.here.clock.wall_offset_s - cluster.clock.now - 1.0)
    assert are_open() == (True, True)
    began = cluster.clock.now + (ending == "expiry")
    if ending == "revocation":
        scene.revoke(scope)
    elif ending == "reduction":
        terms = {"operator": scene.client().credential(scope), "role": "view", **({"app": scope} if scope else {})}
        cluster.answer(scene.outsider, "grant_role" if scope else "grant_cluster", terms)
    assert cluster.run_until(lambda: are_open() == (False, False), began + LIMIT_S - cluster.clock.now), are_open()
    for host in cluster.hosts:
        cluster.restart(host)
    cluster.run(15.0)
    for host in cluster.hosts:
        assert "not authorized" in scene.refusal("restart", host=host, app="shop")


@pytest.mark.long
def test_a_grant_for_the_nodes_is_listed_and_revoked_and_its_replay_changes_nothing():
    scene = Scene()
    cluster, key = scene.cluster, KEY.public.hex()
    cluster.answer(scene.first, "admit", {"key": key})
    cluster.run(3.0)
    statements = scene.first.agent.here.standing.ledger.without(())
    assert [(row["key"], row["role"]) for row in cluster.answer(scene.first, "trust")["grants"]] == [(key, "nodes")]
    assert scene.run("undrain", node=scene.outsider.name)["drained"] is False
    assert "not authorized" in scene.refusal("status", app="shop")
    scene.revoke("")
    for raw in statements:
        scene.first.agent.here.trust.ledger_sync.heard(raw)
    cluster.run(3.0)
    assert "not authorized" in scene.refusal("drain", node=scene.outsider.name)
    cluster.answer(scene.first, "admit", {"key": key})
    assert scene.run("drain", node=scene.outsider.name)["drained"]


@pytest.mark.long
def test_a_key_can_be_granted_again_in_the_second_of_its_revocation():
    scene = Scene()
    for _ in range(3):
        scene.cluster.answer(scene.first, "admit", {"key": KEY.public.hex()})
        scene.cluster.answer(scene.first, "grant_cluster", {"operator": KEY.public.hex(), "revoke": True})


@pytest.mark.long
def test_events_and_history_name_the_key_behind_each_change():
    scene, key = Scene(), KEY.public.hex()
    scene.grant("deploy")
    scene.run("scale", app="shop", services={"web": 1})
    scene.run("rebalance", app="shop", dry_run=True)
    scene.run("stop", app="shop", dry_run=True)  # It has no such argument, and stops the application.
    events = [each["message"] for each in scene.client().command(ops.EVENTS, {"app": "shop"})]
    assert [each.split()[-1] for each in events if each.startswith(f"the key {key}")] == ["scale", "stop"]
    assert scene.run("history", app="shop")["generations"][0]["operator"] == key
    scene.refusal("deploy", spec=to_json(scene.changed(privileged=True)))
    *_, last = (each for each in scene.client().command(ops.EVENTS, {"app": "shop"}) if each["kind"] == "order")
    assert last["message"].startswith(f"refused a command: the key {key} requested deploy")


@pytest.mark.long
def test_the_verification_secret_of_a_limited_key_gets_no_node_into_the_document():
    scene = Scene()
    for role, is_accepted in (("admin", True), ("view", False)):
        scene.grant(role)
        given = [proof(scene.state.operators[KEY.public].watchword, "a", "b")]
        assert is_proven(scene.state, given, "a", "b") is is_accepted
