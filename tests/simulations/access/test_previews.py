"""A key with a grant for a pattern manages its own previews, and fails at every attempt on production."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.client.signing import _recipients
from gary.model.errors import CommandError, ErrorCode
from gary.model.roles import matches
from gary.network.base import NetworkFailed
from gary.network.memory import MemoryNetwork
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.other_containers import OtherMount
from gary.spec import (
    Alias,
    Constraint,
    Mount,
    MountType,
    Network,
    Payload,
    Port,
    Service,
    Spec,
    shared_network,
    to_json,
)
from gary.spec.domains import domain_labels
from gary.spec.external import secret
from simulations.content.placeholders import blobs_of
from tests.simulations.access.test_confinement import BACKUP, PROXY, TOKEN, volume
from tests.simulations.access.test_roles import KEY, THIRD
from tests.simulations.containers.test_one_offs import one_offs
from tests.simulations.deploy.test_from_compose import composed
from tests.simulations.images.test_content import ONE
from tests.simulations.networks.test_proxies import Proxy, edge
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, is_whole, planted, settled
from tests.simulations.traffic import Traffic

pytestmark = pytest.mark.long

PATTERN, DOMAINS = "shop-pr-*", "*.preview.example.com"
TAKEN = "status.preview.example.com"
"""A domain of production that fits the pattern."""


def site(name="shop-pr-1", domain="pr-1.preview.example.com", **service):
    labels = tuple(sorted(domain_labels([domain], 80).items()))
    settings = {"name": "web", "pin": ONE, "labels": labels, "networks": ("proxy",), "mounts": (volume("data"),)}
    return Spec(name, (Service(image="img", **{**settings, **service}),), networks=(PROXY,))


class Scene:
    """Production is ``shop`` behind a proxy, with a secret. ``KEY`` has the pattern."""

    def __init__(self, cluster=None):
        self.cluster = cluster = cluster or cluster_of(3, 1, has_private_networks=True)
        self.first, self.traffic = cluster.hosts[0], Traffic(cluster)
        cluster.watch(self.traffic)
        for host in cluster.hosts:
            cluster.transfer_service.give(host, "img", ONE)
        cluster.answer(self.first, "deploy", {"spec": to_json(secret("token", b"production"))})
        settled(cluster, edge())
        settled(cluster, site("shop", TAKEN, files=(TOKEN,)))
        self.grant(KEY)

    def grant(self, key, **terms):
        credential = self.cluster.operator(self.first, key).credential("")
        arguments = {"operator": credential, "pattern": PATTERN, "domains": [DOMAINS], **terms}
        self.cluster.answer(self.first, "grant_pattern", arguments)
        self.cluster.run(3.0)

    def client(self, key=KEY):
        return self.cluster.operator(self.first, key, key_socket=True)

    def run(self, operation, key=KEY, **arguments):
        *_, answer = {}, *self.client(key).command(OPERATIONS[operation], arguments)
        return answer

    def deploy(self, spec, key=KEY):
        self.run("deploy", key, spec=to_json(spec))
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.first, spec.name), 30.0, 0.5)

    def refusal(self, operation, key=KEY, **arguments):
        with pytest.raises(CommandError) as refused:
            self.run(operation, key, **arguments)
        return refused.value.message

    def signed(self, operation, name, arguments):
        """Send a command as a client would that skips the handshake. ``name`` is empty for the cluster."""
        client = self.client()
        (found,) = client._agent.stream(ops.HOLDERS, {"app": name or "shop"})
        recipient = next(each for each in _recipients(found) if each.node == self.first.node)
        return list(client._signer._send(recipient, operation, name and found["deployment"], arguments, 20.0))

    def state(self, name):
        return next(each.state for each in self.first.agent.deployments.values() if each.name == name)

    def production(self):
        names = ("shop", "edge", "proxy", "secret.token")
        states = [(state.effective, state.grants) for state in map(self.state, names)]
        return states, [host.data.contents.get("shop_data") for host in self.cluster.hosts]


def test_a_star_stands_for_a_part_of_one_name():
    assert all(matches(*each) for each in [(PATTERN, "shop-pr-1-a"), ("pr-*.a.io", "pr-1.a.io"), ("a.io", "a.io")])
    others = ["shop-pr-", "shop", "shop-pr-1_db", "shop-pr-1.x", "x-shop-pr-1", "shop-pr-1\n", "shop-pr-*"]
    assert not any(matches(PATTERN, name) for name in others)
    assert not any(matches(DOMAINS, name) for name in [DOMAINS, "a.b.preview.example.com", "apreview.example.com"])


def test_a_key_creates_changes_and_removes_only_its_own_previews():
    scene = Scene()
    scene.grant(THIRD)
    scene.deploy(site())
    settled(scene.cluster, site("shop-pr-2", "two.example.com"))
    assert scene.state("shop-pr-1").services["web"].cap_drop == ("NET_RAW",)
    scene.deploy(site(domain="other.preview.example.com"))
    scene.run("restart", app="shop-pr-1")
    assert [row["name"] for row in scene.run("ps")["deployments"]] == ["shop-pr-1"]
    for key, name in ((THIRD, "shop-pr-1"), (KEY, "shop-pr-2")):
        for operation, arguments in (("remove", {}), ("purge", {}), ("deploy", {"spec": to_json(site(name))})):
            assert "not authorized" in scene.refusal(operation, key, app=name, **arguments)
    assert "with the role admin" in scene.refusal(
        "grant", app="shop-pr-1", operator=scene.client(THIRD).credential("x")
    )

    scene.run("remove", app="shop-pr-1")
    scene.cluster.answer(scene.first, "remove", {"app": "shop-pr-2"})
    scene.cluster.run(10.0)
    for key, name in ((THIRD, "shop-pr-1"), (KEY, "shop-pr-2")):
        assert "somebody else's application" in scene.refusal("deploy", key, spec=to_json(site(name)))
        assert "no such deployment" in scene.refusal("purge", key, app=name)
    scene.deploy(site())
    assert scene.run("purge", app="shop-pr-1")["pending"] == []
    kept = {name for host in scene.cluster.hosts for name in host.data.contents if name.startswith("shop")}
    assert kept == {"shop_data", "shop-pr-2_data"}


def test_no_operation_reaches_production():
    scene = Scene()
    scene.deploy(site())
    before, accepted = scene.production(), set()
    arguments = {"app": "shop", "timeout_s": 1, "operator": scene.client().credential("shop"), "pattern": "s*"}
    of_production = {**arguments, "spec": to_json(site("shop"))}
    for name, operation in OPERATIONS.items():
        for scope in ("shop", "edge", "proxy", "secret.token", ""):
            try:
                scene.signed(operation, scope, of_production)
            except CommandError as error:
                if "not authorized" in error.message or "unknown operation" in error.message:
                    continue
            accepted.add((scope, name))
    assert accepted == {("proxy", "hello"), ("proxy", "network")}

    # The key may sign for its preview, or name one in the spec, and name production in the other arguments.
    for scope, given in (("shop-pr-1", of_production), ("", {**arguments, "spec": to_json(site("shop-pr-9"))})):
        for operation in sorted(OPERATIONS.values(), key=lambda each: each in (ops.REMOVE, ops.PURGE)):
            try:
                items = scene.signed(operation, scope, given)
            except CommandError:
                continue
            assert not any(item.get("name") == "shop" or item.get("deployment") == "shop" for item in items), operation
    scene.cluster.run(10.0)
    assert scene.production() == before


def _labelled(**labels):
    return site(labels=(*site().services[0].labels, *((key.replace("__", "."), v) for key, v in labels.items())))


ATTEMPTS = [
    (site("shop-2"), "not authorized"),
    (site("shop-pr-1_x"), "not authorized"),
    (site("shop-pr-1-drill"), "not authorized"),
    (shared_network("shop-pr-1"), "creates a shared network"),
    (secret("shop-pr-1", b"x"), "not authorized"),
    (site(domain="shop.example.com"), "adds the domain"),
    (site(domain=DOMAINS), "wildcard domain"),
    (site(domain=TAKEN), "another application has it"),
    (_labelled(traefik__http__routers__x__rule="PathPrefix(`/`)"), "routing label"),
    (_labelled(traefik__http__routers__x__rule="Host(`a.preview.example.com`) || Path(`/`)"), "routing label"),
    (_labelled(Traefik__http__services__gary_shop__loadbalancer__server__port="80"), "routing label"),
    (site(service_labels=(("caddy", "shop.example.com"),)), "routing label"),
    (site(routing_labels=("virtual.",), labels=(("virtual.host", "shop.example.com"),)), "routing label"),
    (site(mounts=(Mount(MountType.VOLUME, "data", "/data", external_name="shop_data"),)), "'name' of a volume"),
    (site(mounts=(Mount(MountType.VOLUME, "", "/data", external_name="shop_data"),)), "uses volume:shop_data"),
    (site(mounts=(Mount(MountType.BIND, "/var/lib/docker", "/data"),)), "host access"),
    (site(mounts=(Mount(MountType.BIND, "/var/lib/gary-apps/shop/data", "/data"),)), "host access"),
    (site(mounts=(replace(volume("data"), options=(("device", "/srv"), ("o", "bind"))),)), "host access"),
    (site(files=(replace(TOKEN, origin="0" * 32),)), "secret"),
    (replace(site(), backup=BACKUP), "backup"),
    (site(ports=(Port(80, host=443),)), "fixed port 443"),
    (site(ingress=(Port(80, host=5432),)), "fixed port 5432"),
    (site(ports=(Port(80, host_range="80-90"),)), "fixed port 80-90"),
    (replace(site(), networks=(Network("own", subnet="10.9.0.0/24"), PROXY)), "subnet"),
    (site(aliases=(Alias("api.example.com"),)), "the name api.example.com"),
    (site(aliases=(Alias("shop-web-1"),)), "the name shop-web-1"),
    (site(hostname="api"), "the hostname api"),
    (replace(site(), services=(replace(site().services[0], name="shop_web"),)), "the name shop_web"),
    (site(cap_add=("NET_ADMIN",)), "NET_ADMIN"),
    (site(mac_address="02:00:00:00:00:01"), "MAC address"),
    (site(docker_socket="/var/run/docker.sock"), "docker_socket"),
    (site(privileged=True), "host access"),
    (site(networks=(), labels=(), network_mode="host"), "host access"),
]


def test_the_hints_for_the_file_of_production_lead_to_a_preview_without_an_admin():
    scene, own = Scene(), replace(TOKEN, external="", payload=Payload.of(b"preview"))
    for spec, hint in (
        (replace(site(files=(TOKEN,)), backup=BACKUP), "give it a secret of its own"),
        (replace(site(files=(own,)), backup=BACKUP), "remove x-gary.backup"),
    ):
        with pytest.raises(CommandError) as refused:
            scene.deploy(spec)
        assert hint in refused.value.hint
    scene.deploy(site(files=(own,)))


def test_no_compose_file_reaches_production():
    scene = Scene()
    settled(
        scene.cluster,
        Spec("blog", (Service("web", "img", networks=("db",)),), networks=(Network("db", external_name="db"),)),
    )
    known = Network("db", external_name="db", key=scene.cluster.answer(scene.first, "network", {"app": "db"})["key"])
    origin = scene.cluster.answer(scene.first, "secret", {"app": "secret.token"})["origin"]
    stolen = {
        "shared network db": Spec("shop-pr-1", (Service("web", "img", pin=ONE, networks=("db",)),), networks=(known,)),
        "secret token": Spec("shop-pr-1", (Service("web", "img", pin=ONE, files=(replace(TOKEN, origin=origin),)),)),
    }
    before = scene.production()
    for is_new in (True, False):
        for spec, reason in ATTEMPTS if is_new else (each for each in ATTEMPTS if each[0].services):
            assert reason in scene.refusal("deploy", spec=to_json(spec), replace=True), spec
        for what, spec in stolen.items():
            with pytest.raises(CommandError, match=f"has no access to the {what}"):
                scene.signed(ops.DEPLOY, "" if is_new else spec.name, {"spec": to_json(spec)})
        scene.deploy(site())
    one_off = to_json(Spec("shop-pr-1", (Service("job", "img", pin=ONE, ports=(Port(80, host=443),)),)))
    assert "fixed port" in scene.refusal("run", app="shop-pr-1", service="job", spec=one_off)
    assert scene.production() == before


def test_the_name_of_a_volume_is_refused_before_the_hosts_are_searched():
    mount = OtherMount("/data", volume="shop_data")
    scene = Scene()
    for host in scene.cluster.hosts:
        host.projects.containers.append(composed("web", mount, repository="docker.io/library/img"))
    spec = site(mounts=(Mount(MountType.VOLUME, "data", "/data", external_name="shop_data"),))
    message = scene.refusal("deploy", spec=to_json(spec))
    assert message == "the command needs the role admin: it sets the 'name' of a volume"


def test_production_keeps_its_domain_while_it_has_no_container():
    scene = Scene()
    cluster, later, homeless = scene.cluster, "later.preview.example.com", "homeless.preview.example.com"
    cluster.deploy(scene.first, site("blog", homeless, constraints=(Constraint("node.hostname", True, "none"),)))
    taken = []
    for operation, arguments in (("stop", {}), ("start", {}), ("scale", {"services": {"web": 0}})):
        cluster.answer(scene.first, operation, {"app": "shop", **arguments})
        cluster.run(8.0)
        taken.append(scene.refusal("deploy", spec=to_json(site(domain=TAKEN))))
    taken.append(scene.refusal("deploy", spec=to_json(site(domain=homeless))))

    scene.deploy(site(domain=later, replicas=0))
    settled(cluster, site("wiki", labels=(("traefik.http.routers.wiki.rule", f"Host(`{later}`)"),)))
    taken.append(scene.refusal("scale", app="shop-pr-1", services={"web": 1}))
    assert all("another application has it" in message for message in taken)


def test_a_preview_takes_no_new_domain_while_all_nodes_of_an_application_are_down():
    scene = Scene()
    cluster, waiting = scene.cluster, "waiting.preview.example.com"
    scene.deploy(site())
    unplaced = site("blog", waiting, constraints=(Constraint("node.hostname", True, "none"),))
    cluster.deploy(last := cluster.hosts[2], replace(unplaced, resilience=1))
    cluster.run(5.0)
    cluster.kill(last)
    cluster.run(40.0)
    assert "nodes are all down (n2)" in scene.refusal("deploy", spec=to_json(site("shop-pr-2", waiting)))
    scene.run("restart", app="shop-pr-1")
    cluster.restart(last)
    cluster.run(20.0)
    assert "another application has it" in scene.refusal("deploy", spec=to_json(site("shop-pr-2", waiting)))


def test_production_cannot_add_the_domain_of_a_preview_that_waits_for_a_host():
    scene, domain = Scene(), "pr-1.preview.example.com"
    cluster, nowhere = scene.cluster, (Constraint("node.hostname", True, "none"),)
    scene.run("deploy", spec=to_json(site(constraints=nowhere)))
    cluster.run(5.0)
    for spec in (site("shop", domain), site("blog", domain)):
        error = cluster.deploy(scene.first, spec).error["error"]
        assert (error["code"], "another application has it" in error["message"]) == (ErrorCode.NAME_TAKEN, True)
    scene.run("remove", app="shop-pr-1")
    cluster.run(5.0)
    cluster.cut(cluster.hosts[2])  # Unlike a preview, production does not need every node's answer.
    assert cluster.deploy(scene.first, site("blog", domain)).error is None


def test_no_plain_name_in_a_shared_network_leads_to_a_preview():
    scene = Scene()
    scene.deploy(site(aliases=(Alias("api"),)))
    scene.cluster.run(3.0)
    containers = {each.container.labels.deployment: each for each in scene.traffic.running()}
    ids = map(scene.first.agent.here.enrolment.id_of, ("edge", "shop", "shop-pr-1"))
    proxy, shop, preview = (containers[id] for id in ids)
    for name in ("web", "web.proxy", "tasks.web", "web.1"):
        assert proxy.reaches(name) == shop.addresses, name
    assert proxy.reaches("api") == set()
    assert proxy.reaches("shop-pr-1_web") == preview.reaches("web") == preview.reaches("api") == preview.addresses


def _containers(scene, *names):
    found = {each.container.labels.deployment: each for each in scene.traffic.running("web/1")}
    return [found[scene.first.agent.here.enrolment.id_of(name)] for name in names]


def test_in_the_proxys_network_a_preview_reaches_only_the_proxy_and_itself():
    scene = Scene()
    first = site()
    scene.deploy(
        replace(first, services=(replace(first.services[0], name="api", labels=(), mounts=()), *first.services))
    )
    scene.deploy(site("shop-pr-2", "pr-2.preview.example.com"))
    # A grant for the preview itself does not make it an ordinary application.
    credential = scene.client().credential("shop-pr-1")
    scene.cluster.answer(scene.first, "grant_role", {"app": "shop-pr-1", "operator": credential, "role": "view"})
    scene.cluster.run(3.0)
    ends = dict(zip(names := ("shop", "shop-pr-1", "shop-pr-2"), _containers(scene, *names), strict=True))
    (proxy,) = (each for each in scene.traffic.running() if each.request.service.docker_socket)
    for name, target in ends.items():
        for address in (f"{name}_web", f"tasks.{name}_web"):
            assert {each for each, end in ends.items() if end.reaches(address)} == {name}, address
            assert proxy.reaches(address) == target.addresses
    assert ends["shop-pr-1"].reaches("api") == scene.traffic.one("api/1").addresses


def test_a_one_off_container_of_a_preview_is_isolated_too():
    scene = Scene()
    scene.deploy(site())
    client = scene.cluster.operator(scene.first, KEY, wait_s=5.0, key_socket=True)
    with contextlib.suppress(TimeoutError):  # Its container waits for the client to start it.
        list(client.command(ops.RUN, {"app": "shop-pr-1", "service": "web"}))
    ((host, _),) = one_offs(scene.cluster)
    assert [len(group) for each in host.private_network.applied.networks for group in each.enclosures] == [2]


def test_a_preview_starts_only_after_its_host_has_isolated_it(monkeypatch):
    scene, shape = Scene(), MemoryNetwork.shape

    def failing(network, wanted):
        shape(network, wanted)
        if any(each.enclosures for each in wanted.networks):
            raise NetworkFailed("cannot isolate previews")

    with monkeypatch.context() as patch:
        patch.setattr(MemoryNetwork, "shape", failing)
        scene.run("deploy", spec=to_json(site()))
        scene.cluster.run(10.0)
        assert len(list(scene.traffic.running("web/1"))) == 1
    assert scene.cluster.run_until(lambda: is_whole(scene.cluster, scene.first, "shop-pr-1"), 60.0, 0.5)


def test_the_proxy_gets_no_preview_with_the_domain_of_another_application():
    proxy = Proxy()
    scene = Scene(proxy.cluster)
    scene.deploy(site())
    proxy.deploy()
    assert {each.application for each in proxy.webs()} == {"shop", "shop-pr-1"}
    proxy.deploy(site("wiki", labels=(("traefik.http.routers.wiki.rule", "Host(`pr-1.preview.example.com`)"),)))
    assert {each.application for each in proxy.webs()} == {"shop", "wiki"}


def test_a_key_uploads_the_image_of_a_new_preview():
    scene = Scene()
    spec = planted(site())
    spec = replace(
        spec, services=(replace(spec.services[0], files=tuple(f for f in spec.services[0].files if not f.external)),)
    )
    uploads = []

    def upload(node, ticket, blob):
        scene.cluster.act(scene.first, lambda agent, now: (agent.here.check_access(), agent.here.take_effects())[1])
        uploads.append(scene.cluster.upload(scene.first, ticket, blob))

    scene.client().deploy({"spec": to_json(spec)}, LocalArtifacts(upload, lambda line: None, blobs=blobs_of(spec)))
    assert uploads


@pytest.mark.parametrize("end", ["revocation", "expiry", "ban"])
def test_the_access_to_previews_ends_with_the_grant(end):
    scene = Scene()
    scene.grant(KEY, expires_s=60)
    scene.deploy(site())
    assert f"{PATTERN} {DOMAINS}" in run_gary(scene.cluster, scene.first, "grant", "--list")[1]
    if end == "expiry":
        scene.cluster.run(60.0)
    else:
        scope = (PATTERN,) if end == "revocation" else ("--everywhere",)
        assert run_gary(scene.cluster, scene.first, "grant", *scope, KEY.public.hex(), "--revoke")[0] == 0
        scene.cluster.run(3.0)
    assert "not authorized" in scene.refusal("status", app="shop-pr-1")
    assert "not authorized" in scene.refusal(
        "deploy", spec=to_json(Spec("shop-pr-2", (Service("web", "img", pin=ONE),)))
    )


@pytest.mark.parametrize(
    "terms",
    [{"pattern": "*"}, {"pattern": "shop"}, {"pattern": "a*b*"}, {"domains": ["*.com"]}, {"domains": ["a.*.io"]}],
)
def test_a_pattern_that_could_fit_anything_is_refused(terms):
    cluster = cluster_of(1, 1)
    arguments = {"operator": cluster.operator(cluster.hosts[0], KEY).credential(""), "pattern": PATTERN, **terms}
    assert cluster.command(cluster.hosts[0], "grant_pattern", arguments).error["error"]["code"] == ErrorCode.BAD_REQUEST
