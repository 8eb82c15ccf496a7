"""A kept drill stays isolated and on its host, disturbs nothing, and belongs to the admins of its original."""

from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.isolation.isolated_spec import isolate
from gary.model.errors import CommandError, error_in
from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import Mount, MountType, Network, Port, Service, to_json
from simulations.content.placeholders import external
from tests.simulations.notifications.test_notifications import QUIET_S, Phone
from tests.simulations.replicated import VOLUME, Replicated, database, snapshots
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, deployed, is_whole, planted, settled

pytestmark = pytest.mark.long

NAME, KEY = "shop-drill", KeyPair(b"k" * 32)


class Kept:
    """``shop`` runs on ``home``, and its kept drill on ``host``."""

    def __init__(self, spec=None):
        scene = Replicated()
        self.cluster, self.spec = scene.cluster, spec or database(ports=(Port(80, host=8080),))
        deployed(self.cluster, self.cluster.hosts[0], self.spec)
        self.home = scene.until_served()
        assert self.cluster.run_until(lambda: sum(any(snapshots(h).values()) for h in scene.holders()) > 1, 60.0, 1.0)
        *_, report = self.cluster.operator(self.home).command(ops.DRILL, {"app": "shop", "keep": True})
        assert report["failures"] == []
        (self.host,) = self.states()

    def states(self):
        held = ((host, each) for host in self.cluster.live() for each in host.agent.deployments.values())
        return {host: each.state for host, each in held if each.name == NAME}

    def ask(self, operation, **arguments):
        reply = self.cluster.command(self.host, operation, {"app": NAME, **arguments})
        if reply.error:
            raise error_in(reply.error)
        return reply.item

    def signed(self, operation, **arguments):
        client = self.cluster.operator(self.home, KEY, key_socket=True)
        return list(client.command(operation, {"app": NAME, **arguments}))[-1]

    def grant(self, role, name="shop"):
        terms = {"operator": self.cluster.operator(self.home, KEY).credential(name), "role": role}
        self.cluster.answer(self.home, "grant_role" if name else "grant_cluster", {**terms, "app": name})
        self.cluster.run(3.0)

    def assert_isolated(self):
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.host, NAME), 30.0, 0.5), self.ask("status")
        (state,) = self.states().values()
        assert isolate(state.spec, NAME, state.drill).spec.services == state.spec.services
        assert all(network == Network(network.name, internal=True) for network in state.spec.networks)
        return state


def test_every_change_leaves_a_drill_isolated_on_its_data():
    kept = Kept(planted(database(share_data=True)))
    cluster, before = kept.cluster, kept.assert_isolated()
    (secret,) = (file.external for file in kept.spec.services[0].files if file.external)
    cluster.answer(kept.home, "deploy", {"spec": to_json(external(secret, "new"))})
    cluster.run(5.0)
    assert kept.assert_isolated().effective == before.effective

    mounts = (VOLUME, Mount(MountType.BIND, "/srv/shop", "/files"))
    (web,) = database(mounts=mounts, ports=(Port(80, host=80),), networks=("edge",)).services
    services, edge = (Service("vpn", "img", network_mode="host"), web), Network("edge", external_name="edge")
    upgrade = replace(kept.spec, name=NAME, services=services, networks=(edge,))
    answer = deployed(cluster, kept.host, upgrade)
    assert answer["warnings"] == ["vpn is left out, because it needs access to its host (network_mode: host)"]
    assert kept.assert_isolated().services["web"].mounts[0] == before.services["web"].mounts[0]
    assert "edge" not in [each.name for each in kept.host.agent.deployments.values()]
    assert deployed(cluster, kept.host, upgrade)["generation"] == answer["generation"]
    for operation in ("rollback", "restart", "stop", "start"):
        kept.ask(operation)
        kept.assert_isolated()
    kept.ask("scale", services={"web": 2})
    assert kept.assert_isolated().drill == before.drill

    for operation in ("backup", "move", "release", "grant"):
        with pytest.raises(CommandError, match="it is a drill of shop"):
            kept.ask(operation)
    with pytest.raises(CommandError, match="uses only its own data"):
        kept.ask("deploy", spec=to_json(app(1, name=NAME)), take_over=True)
    forged = replace(app(1, name="blog-drill"), drill=replace(before.drill, original="blog"))
    with pytest.raises(CommandError, match="is reserved"):
        kept.ask("deploy", spec=to_json(forged))


def test_only_the_present_admins_of_the_original_can_use_a_drill():
    kept = Kept()
    kept.grant("admin")
    assert kept.signed(ops.CONTAINER_TICKET, slot="web/1", kind="exec")
    with pytest.raises(CommandError, match="privileged"):
        kept.signed(ops.CONTAINER_TICKET, slot="web/1", kind="exec", privileged=True)
    kept.grant("deploy")
    kept.grant("deploy", "")
    for operation, arguments in [
        (ops.LOGS, {}),
        (ops.DRILL, {"app": "shop"}),
        (ops.DEPLOY, {"spec": to_json(app(1, name=NAME))}),
    ]:
        with pytest.raises(CommandError, match="not authorized"):
            kept.signed(operation, **arguments)
    client, found = kept.cluster.operator(kept.home, KEY), kept.cluster.answer(kept.home, "holders", {"app": NAME})
    with pytest.raises(CommandError, match="needs the role admin"):  # A command for the cluster names no deployment.
        list(client._signer.send_to_any(found, ops.DEPLOY, "", "", arguments))
    kept.grant("admin")
    kept.signed(ops.REMOVE)
    assert kept.cluster.run_until(lambda: not kept.states(), 30.0)


def test_a_new_application_with_the_name_of_the_original_has_no_access():
    kept = Kept()
    kept.ask("remove", app="shop")
    kept.cluster.run(15.0)
    settled(kept.cluster, app(3))
    kept.grant("admin")
    with pytest.raises(CommandError, match="not authorized") as refused:
        kept.signed(ops.STATUS)
    assert "only the admins of shop" in refused.value.hint


def test_a_drill_raises_no_alarm_and_blocks_no_drain_or_leave():
    kept = Kept()
    cluster, phone = kept.cluster, Phone(kept.cluster)
    kept.ask("remove", app="shop")
    kept.host.engine.behave("broken", Behaviour(ends_after_s=3.0, exit_code=1))
    services = (Service("api", "img"), Service("job", "broken"), *kept.spec.services)
    kept.ask("deploy", spec=to_json(replace(kept.spec, name=NAME, services=services)))
    assert phone.during(QUIET_S) == []
    assert kept.ask("status")["state"] == "degraded"
    assert [each for each in kept.ask("doctor")["findings"] if NAME in str(each)] == []

    assert cluster.answer(kept.host, "drain", {})["staying"] == []
    cluster.run(10.0)
    assert list(kept.states()) == [kept.host]
    cluster.kill(kept.host)
    cluster.run(20.0)
    assert not cluster.answer(kept.home, "ps", {}).get("lost")
    cluster.restart(kept.host)
    cluster.run(10.0)
    assert cluster.answer(kept.host, "leave", {})["left"]
    assert not kept.states()


def test_a_deploy_to_a_drill_does_not_print_the_address_of_the_original(tmp_path):
    kept, file = Kept(), tmp_path / "compose.yaml"
    web = "{image: img, volumes: [data:/data], x-gary: {domain: shop.example.com}, expose: [80]}"
    file.write_text(f"{{services: {{web: {web}}}, volumes: {{data: }}}}")
    code, output = run_gary(kept.cluster, kept.host, "deploy", str(file), "--name", NAME)
    assert (code, "whole" in output, "example.com" in output) == (0, True, False), output
