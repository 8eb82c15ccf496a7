"""A key with the role ``deploy`` stays inside its application, and its revocation ends all that it could do."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from gary.core.host.host_policy import Policy, declined_kinds
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState
from gary.spec import (
    Backup,
    BackupMethod,
    File,
    FileKind,
    Mount,
    MountType,
    Network,
    Origin,
    Payload,
    Pin,
    Port,
    Restore,
    Service,
    Variant,
    pin_to_json,
    to_json,
)
from gary.spec.backups import Retention
from gary.spec.domains import domain_labels
from gary.spec.external import secret
from gary.spec.repositories import secret_file
from tests.simulations.access.test_roles import KEY, Scene
from tests.simulations.containers.test_one_offs import one_offs
from tests.simulations.images.test_content import ONE
from tests.simulations.support import app, cluster_of

TOKEN = File(FileKind.SECRET, "token", "/run/secrets/token", external="token")
PROXY = Network("proxy", external_name="proxy")
BACKUP = Backup("/srv/backups", secret_file("backup", value=b"RESTIC_PASSWORD=x\n"), "0 3 * * *", Retention(daily=7))
CLAIM = Service("claim", "cloud", replicas=0, files=(TOKEN,), pin=ONE)
OWN = "/var/lib/gary-apps/shop"


def by_admin(scene, spec):
    scene.cluster.answer(scene.first, "deploy", {"spec": to_json(spec)})
    scene.cluster.run(10.0)


def with_secret():
    scene = Scene()
    by_admin(scene, secret("token", b"first"))
    scene.grant("deploy")
    return scene


def relative(path, **more):
    return Mount(MountType.BIND, f"/builds/shop/{path}", f"/mnt/{path}", beside=path, **more)


def volume(name):
    return Mount(MountType.VOLUME, name, f"/{name}")


@pytest.mark.long
@pytest.mark.parametrize("shared", ["secret.token", "proxy"])
def test_a_rollback_adds_a_secret_or_network_only_for_a_key_that_may_use_it(shared):
    scene = with_secret()
    earlier = replace(scene.changed(networks=("proxy",)), networks=(PROXY,))
    by_admin(scene, earlier if shared == "proxy" else scene.changed(files=(TOKEN,)))
    by_admin(scene, scene.spec)
    assert "has no access to the s" in scene.refusal("rollback", app="shop", generation=2)
    scene.grant("deploy", shared)
    assert scene.run("rollback", app="shop", generation=2)["generation"] == 4


@pytest.mark.long
@pytest.mark.parametrize("role", ["deploy", "admin"])
def test_a_revoked_key_cannot_join_a_network_with_the_proof_that_it_has_seen(role):
    scene = Scene()
    by_admin(scene, replace(app(1, name="blog", resilience=2, networks=("proxy",)), networks=(PROXY,)))
    scene.grant(role)
    scene.grant(role, "proxy")
    known = replace(PROXY, key=scene.run("network", app="proxy")["key"])
    scene.revoke("proxy")
    scene.cluster.run(3.0)
    spec = to_json(replace(scene.changed(networks=("proxy",)), networks=(known,)))
    assert "no access to the shared network proxy" in scene.refusal("run", app="shop", service="web", spec=spec)
    (found,) = scene.client()._agent.stream(ops.HOLDERS, {"app": "shop"})
    with pytest.raises(CommandError):
        list(scene.client()._signer.send_to_any(found, ops.DEPLOY, found["deployment"], "shop", {"spec": spec}))
    assert not scene.state.spec.networks


@pytest.mark.long
@pytest.mark.parametrize(
    "backup",
    [
        None,
        replace(BACKUP, keep=Retention(last=1)),
        replace(BACKUP, schedule=""),
        replace(BACKUP, is_paused=True),
        replace(BACKUP, secret=secret_file("backup", value=b"RESTIC_PASSWORD=y\n")),
    ],
)
def test_a_deployer_does_not_weaken_the_backups(backup):
    scene = Scene()
    scene.grant("deploy")
    by_admin(scene, replace(scene.spec, backup=BACKUP))
    assert "backup" in scene.refusal("deploy", spec=to_json(replace(scene.spec, backup=backup)))
    empty = replace(scene.changed(backup=BackupMethod(dump=("true",), load=("true",))), backup=BACKUP)
    assert "x-gary.backup of a service" in scene.refusal("deploy", spec=to_json(empty))


@pytest.mark.long
def test_a_deployer_does_not_get_the_credentials_of_a_claim_command():
    scene = with_secret()
    scene.grant("deploy", "secret.token")
    web = replace(scene.spec.services[0], ports=(Port(80, host=80),))
    claiming = replace(web, floating_addresses=("shop.example.com",), address_claim="claim")

    def spec(*services):
        return to_json(replace(scene.spec, services=services))

    by_admin(scene, replace(scene.spec, services=(CLAIM, claiming)))
    assert "claims an address" in scene.refusal("run", app="shop", service="claim")
    other_image = replace(ONE, variants=(Variant("linux/amd64", "sha256:" + "9" * 64),))
    for services in [
        (replace(CLAIM, command=("cat", TOKEN.target)), claiming),
        (replace(CLAIM, pin=other_image), claiming),
        (CLAIM, replace(claiming, files=(TOKEN,))),
        (CLAIM, web),
    ]:
        assert "claim" in scene.refusal("deploy", spec=spec(*services))
    copy = replace(CLAIM, name="copy")
    assert "claim" in scene.refusal("run", app="shop", service="copy", spec=with_origins(scene, spec(copy)))
    assert scene.run("deploy", spec=spec(CLAIM, replace(claiming, user="nobody")))["generation"] == 3
    for operation in ("restart", "stop", "start"):
        scene.run(operation, app="shop")


def with_origins(scene, spec):
    for service in spec["services"].values():
        for file in service.get("files", ()):
            file["origin"] = scene.run("secret", app="secret.token")["origin"]
    return spec


@pytest.mark.parametrize("form", ["ports", "ingress", "range"])
def test_a_deployer_cannot_publish_a_port_of_the_agents(form):
    scene = Scene()
    scene.grant("deploy")
    port = int(scene.outsider.agent.swim.address.rpartition(":")[2]) + 1
    ranged = {"ports": (Port(80, host_range=f"{port}-{port + 9}"),)}
    service = ranged if form == "range" else {form: (Port(80, host=port),)}
    assert f"port {port}/tcp, which Gary uses" in scene.refusal("deploy", spec=to_json(scene.changed(**service)))


@pytest.mark.long
def test_an_upload_is_not_included_in_the_data_as_a_path_of_the_host():
    scene = Scene()
    scene.grant("deploy")
    upload = Mount(MountType.BIND, "/root", "/x", read_only=True, payload=Payload.of(b""))
    with pytest.raises(CommandError, match="cannot include /root"):
        scene.run("deploy", spec=to_json(scene.changed(mounts=(upload,), include_data=("/x",))))
    zone = Mount(MountType.BIND, "/etc/timezone", "/x", read_only=True)
    assert "mounts /etc/timezone" in scene.refusal(
        "deploy", spec=to_json(scene.changed(mounts=(zone,), include_data=("/x",)))
    )
    assert scene.run("deploy", spec=to_json(scene.changed(mounts=(zone,))))["generation"] == 2


@pytest.mark.long
def test_an_image_without_an_id_is_not_uploaded():
    scene = Scene()
    scene.grant("deploy")
    stated = pin_to_json(Pin(Origin.LOCAL, (Variant("linux/amd64"),), "sha256:" + "d" * 64))
    assert "uploads" not in scene.run(
        "resolve", app="shop", spec=to_json(scene.changed(image="x")), at_hand={"x": stated}, built=["x"]
    )


@pytest.mark.long
def test_hosts_are_told_to_check_the_volumes_that_no_admin_has_deployed():
    scene = Scene(mounts=(volume("pages"),))
    scene.grant("deploy")
    assert not scene.run("deploy", spec=to_json(scene.spec))["durable_on"], "an unchanged file makes no generation"
    forged = scene.changed(mounts=(volume("pages"), volume("db_data")), approved_volumes=("shop_db_data",))
    scene.run("deploy", spec=to_json(forged))
    scene.cluster.answer(scene.first, "restart", {"app": "shop"})
    (web,) = scene.state.spec.services
    assert (web.is_confined, web.approved_volumes) == (True, ("shop_pages",))
    by_admin(scene, scene.changed(mounts=web.mounts))
    assert not scene.state.spec.services[0].is_confined


@pytest.mark.long
def test_a_forged_backup_gives_no_secret_through_an_admins_restore():
    scene = with_secret()
    forged = replace(scene.changed(files=(TOKEN,)), backup=BACKUP, restore=Restore("a" * 8, "b" * 8, ()))
    with pytest.raises(CommandError, match="cannot restore shop: it adds the secret token"):
        list(scene.cluster.operator(scene.first).use_backups(ops.RESTORE, "shop", {"spec": to_json(forged)}))


# The application's own directory


@pytest.mark.long
def test_the_writable_relative_mounts_of_a_deployer_are_in_the_directory_of_its_application():
    scene = Scene()
    scene.grant("deploy")
    scene.run("deploy", spec=to_json(scene.changed(mounts=(relative("data"), relative("logs/web")))))
    assert [mount.source for mount in scene.state.services["web"].mounts] == [f"{OWN}/data", f"{OWN}/logs%2Fweb"]
    for mounts in [
        (relative("data"), relative("data/inner")),
        (relative("data/inner"),),
        *((Mount(MountType.BIND, path, "/x"),) for path in (OWN, f"{OWN}/data/x", f"{OWN}/..", f"{OWN}s/data")),
    ]:
        assert "host access" in scene.refusal("deploy", spec=to_json(scene.changed(mounts=mounts)))


@pytest.mark.long
@pytest.mark.parametrize(
    ("declining", "source"), [(0, "/builds/shop/data"), (1, "/builds/shop/data"), (2, f"{OWN}/data")]
)
def test_a_relative_mount_keeps_the_users_path_unless_every_host_declines_it(declining, source):
    cluster = cluster_of(2, 1)
    for host in cluster.hosts[:declining]:
        host.policy = Policy(declined_kinds(["all"]))
        cluster.restart(host)
    cluster.run(10.0)
    assert cluster.deploy(cluster.hosts[0], app(1, mounts=(relative("data"),))).error is None
    (deployment,) = cluster.hosts[0].agent.deployments.values()
    assert deployment.state.services["web"].mounts[0].source == source


@pytest.mark.long
def test_a_deployer_keeps_a_domain_but_adds_none():
    shop, blog = ((("traefik.http.routers.a.rule", f"Host(`{name}.example.com`)"),) for name in ("shop", "blog"))
    scene = Scene(labels=shop)
    scene.grant("deploy")
    scene.run("deploy", spec=to_json(scene.changed(user="nobody")))
    for change in ({"labels": blog}, {"service_labels": blog}):
        assert "it adds the domain blog.example.com" in scene.refusal("deploy", spec=to_json(scene.changed(**change)))


@pytest.mark.long
def test_a_deployer_keeps_a_wildcard_but_cannot_put_it_before_the_names_of_others():
    given, priority = domain_labels(["*.example.com"], 80), "traefik.http.routers.gary__example_com.priority"
    scene = Scene(labels=tuple(sorted(given.items())))
    scene.grant("deploy")
    scene.run("deploy", spec=to_json(scene.changed(user="nobody")))
    for labels in (
        given | {priority: "1000"},
        given | {priority.replace("priority", "Priority"): "1000"},
        {key: value for key, value in given.items() if key != priority},
        given | {"traefik.http.routers.second.rule": "Host(`*.example.com`)"},
        given | domain_labels(["*.example.org"], None),
    ):
        changed = scene.changed(labels=tuple(sorted(labels.items())))
        assert "wildcard" in scene.refusal("deploy", spec=to_json(changed))


@pytest.mark.long
def test_a_deployer_changes_no_route_whose_domain_or_name_another_application_has():
    def routed(*pairs):
        return {"labels": tuple(sorted((f"traefik.http.{key}", value) for key, value in dict(pairs).items()))}

    own, auth = ("routers.shop.rule", "Host(`shop.example.com`)"), ("middlewares.auth.basicauth.users", "a:b")
    part = ("routers.cart.rule", "Host(`www.example.com`) && PathPrefix(`/cart`)")
    scene = Scene(**routed(own, auth, part))
    scene.grant("deploy")
    by_admin(scene, app(1, name="shop-www", **routed(("routers.shop-www.rule", "Host(`www.example.com`)"), auth)))
    for change, reason in [
        ((own[0], f"{own[1]} && Path(`/a`) || PathPrefix(`/`)"), "the router shop is not limited"),
        ((part[0], "Host(`www.example.com`)"), "cannot use the domain www.example.com"),
        (("routers.cart.priority", "1000"), "cannot use the domain www.example.com"),
        ((auth[0], "c:d"), "cannot define the HTTP middleware auth"),
        (("routers.shop-www.rule", own[1]), "cannot define the HTTP router shop-www"),
        (("services.web-shop-www.loadbalancer.server.port", "80"), "could clash"),
    ]:
        with pytest.raises(CommandError, match=reason):
            scene.run("deploy", spec=to_json(scene.changed(**routed(own, auth, part, change))))
    narrower, compressed = (own[0], f"{own[1]} && (Path(`/a`) || Path(`/b`))"), ("routers.cart.middlewares", "shop-zip")
    allowed = routed(narrower, auth, part, compressed, ("middlewares.shop-zip.compress", "true"))
    assert scene.run("deploy", spec=to_json(scene.changed(**allowed)))["generation"] == 2


# Revocation


@pytest.mark.long
def test_a_detached_container_ends_with_the_access_of_its_key():
    scene = Scene()
    scene.grant("deploy")
    client = scene.cluster.operator(scene.first, KEY, wait_s=5.0, key_socket=True)
    before = set(scene.first.replies)
    with contextlib.suppress(TimeoutError):
        list(client.command(ops.RUN, {"app": "shop", "service": "web", "detach": True}))
    ((host, _),) = one_offs(scene.cluster)
    (id,) = next(each for each in host.agent.here.commands._shared.values() if hasattr(each, "_sessions"))._sessions
    scene.run("start_run", app="shop", node=host.node, id=id)
    for number in set(scene.first.replies) - before:
        scene.cluster.act(scene.first, lambda agent, now, number=number: agent.cancel(number, now))
    scene.cluster.run(20.0)
    assert [container.state for _, container in one_offs(scene.cluster)] == [ContainerState.RUNNING]
    scene.revoke()
    assert scene.cluster.run_until(lambda: not one_offs(scene.cluster), 15.0)


@pytest.mark.long
def test_one_command_revokes_a_key_for_ever_also_on_a_member_that_is_down():
    scene = Scene()
    cluster, key = scene.cluster, KEY.public.hex()
    scene.grant("admin")
    scene.grant("admin", "")
    assert "with that key itself" in scene.refusal("revoke_key", operator=key)
    cluster.kill(scene.first)
    cluster.kill(scene.second)
    cluster.answer(scene.outsider, "revoke_key", {"operator": key})
    cluster.start(scene.first)
    cluster.start(scene.second)
    cluster.run(15.0)
    cluster.answer(scene.first, "rotate", {"urgent": True})
    cluster.run(10.0)
    assert key not in cluster.answer(scene.first, "status", {"app": "shop"})["operators"]
    assert cluster.answer(scene.second, "trust")["grants"] == []
    assert "not authorized" in scene.refusal("status", app="shop")
    for scope in ("shop", ""):
        with pytest.raises(AssertionError, match="it was revoked everywhere"):
            scene.grant("view", scope)
