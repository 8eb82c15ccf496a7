"""Tests that a refusal prints the commands that end it, and that one grant covers secrets and shared networks."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from gary.cli.app import app as cli
from gary.cli.connection.agent_choice import AgentChoice
from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair
from gary.core.client.operator import Operator
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Constraint, Network, Spec, to_json
from gary.spec.external import secret
from simulations.host import Host
from tests.simulations.access.test_external_secrets import DOCUMENT, FILE, NAME
from tests.simulations.support import app, cluster_of

NEWCOMER, COLLEAGUE = KeyPair(b"n" * SEED_SIZE_BYTES), KeyPair(b"c" * SEED_SIZE_BYTES)
KEY = NEWCOMER.public.hex()


def using_both(name: str) -> Spec:
    placement = (Constraint("node.hostname", True, "n0"),)
    spec = app(1, name=name, resilience=1, files=(FILE,), constraints=placement, networks=("proxy",))
    return replace(spec, networks=(Network("proxy", external_name="proxy"),))


SHOP, BLOG = using_both("shop"), using_both("blog")


class SimulatedClient:
    """The part of the CLI's client that ``gary grant`` uses."""

    def __init__(self, operator: Operator) -> None:
        self._operator = operator

    def call(self, operation: Operation, **arguments: Any) -> Mapping[str, Any]:
        *_, answer = self._operator.command(operation, arguments)
        return answer


class Scene:
    """``member`` runs shop and blog, which share a secret and a network. ``outside`` stores none of them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        self.cluster = cluster_of(5, 1)
        self.member = self.cluster.hosts[0]
        for spec in (secret(NAME, b"value"), SHOP, BLOG):
            self.cluster.answer(self.member, "deploy", {"spec": to_json(spec)})
            self.cluster.run(10.0)
        self.outside = next(host for host in self.cluster.hosts if not host.storage.load().documents)
        self.newcomer = SimulatedClient(self.cluster.operator(self.outside, NEWCOMER))

    def gary(self, command: str, host: Host | None = None, key: KeyPair = COLLEAGUE) -> Result:
        """Run a command line, by default on the member and with a key that has no access to anything."""
        agent = SimulatedClient(self.cluster.operator(host or self.member, key))
        self._monkeypatch.setattr(AgentChoice, "open", lambda *_: agent)
        result = CliRunner().invoke(cli, shlex.split(command)[1:], catch_exceptions=False)
        self.cluster.run(2.0)
        return result

    def refusal(self, operation: Operation, **arguments: Any) -> CommandError:
        with pytest.raises(CommandError) as caught:
            self.newcomer.call(operation, **arguments)
        assert caught.value.code is ErrorCode.REFUSED
        return caught.value

    def follow(self, hint: str) -> str:
        """Run each command in ``hint`` on the first node that it names, and return the output."""
        hosts = {host.name: host for host in self.cluster.hosts}
        results = [self.gary(command, hosts[node]) for command, node in re.findall(r"'(gary [^']*)' on (\w+)", hint)]
        assert {result.exit_code for result in results} == {0}, hint
        return "".join(result.stdout for result in results)

    def access(self) -> set[str]:
        return {row["name"] for row in self.newcomer.call(ops.PS)["deployments"]}


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(monkeypatch)


def test_the_one_printed_command_gives_access_to_an_application_and_all_that_it_uses(scene: Scene) -> None:
    hint = scene.refusal(ops.STATUS, app="shop").hint
    assert scene.refusal(ops.DEPLOY, spec=to_json(SHOP)).hint == hint
    assert scene.follow(hint).splitlines() == [
        f"{KEY} now has access to shop",
        f"  granted: the secret {NAME}, also used by blog",
        "  granted: the network proxy, also used by blog",
    ]
    assert scene.access() == {"shop", DOCUMENT, "proxy"}
    scene.newcomer.call(ops.DEPLOY, spec=to_json(SHOP))
    assert scene.newcomer.call(ops.DEPLOY, spec=to_json(secret(NAME, b"new")))["generation"] == 2


@pytest.mark.long
def test_a_new_application_gets_the_commands_for_all_its_secrets_and_networks_at_once(scene: Scene) -> None:
    spec = to_json(using_both("wiki"))
    refusal = scene.refusal(ops.DEPLOY, spec=spec)
    assert [grant["name"] for grant in refusal.details["grants"]] == [DOCUMENT, "proxy"]  # type: ignore[attr-defined]
    scene.follow(refusal.hint)
    assert scene.newcomer.call(ops.DEPLOY, spec=spec)["created"]


@pytest.mark.long
def test_a_revocation_keeps_what_another_application_of_the_key_uses(scene: Scene) -> None:
    for name in ("shop", "blog"):
        scene.follow(scene.refusal(ops.STATUS, app=name).hint)
    result = scene.gary(f"gary grant shop {KEY} --revoke --with-shared")
    assert "kept: the network proxy, because the key has access to blog" in result.stdout
    assert scene.access() == {"blog", DOCUMENT, "proxy"}
    scene.newcomer.call(ops.DEPLOY, spec=to_json(BLOG))

    scene.gary(re.findall(r"run: (gary .*)", result.stdout)[0])
    result = scene.gary(f"gary grant blog {KEY} --revoke --with-shared --json")
    assert [part["outcome"] for part in json.loads(result.stdout)["shared"]] == ["unchanged", "revoked"]
    assert scene.access() == set()
    assert scene.gary(f"gary grant blog {KEY} --revoke --with-shared").exit_code == 4


@pytest.mark.long
def test_a_user_cannot_grant_what_they_lack_and_is_told_who_can_finish(scene: Scene) -> None:
    colleague = scene.cluster.operator(scene.outside, COLLEAGUE).shared_credential("shop")
    assert scene.gary(f"gary grant shop {colleague}").exit_code == 0
    own = scene.cluster.operator(scene.outside, NEWCOMER).shared_credential("shop")
    result = scene.gary(f"gary grant shop {own.application} --with-shared", scene.outside)
    assert (result.exit_code, "gary key shop --with-shared" in result.stderr, scene.access()) == (2, True, set())

    result = scene.gary(f"gary grant shop {own} --with-shared", scene.outside)
    assert (result.exit_code, result.stdout.count("failed: "), scene.access()) == (5, 2, {"shop"})
    assert own.seed.hex() not in result.output
    scene.follow(result.stderr)
    assert scene.access() == {"shop", DOCUMENT, "proxy"}


@pytest.mark.long
def test_a_derived_verification_secret_is_not_accepted_for_the_deploy_of_an_application(scene: Scene) -> None:
    scene.follow(scene.refusal(ops.STATUS, app="shop").hint)
    own = scene.cluster.operator(scene.outside, NEWCOMER).shared_credential("shop")
    scene.gary(f"gary grant blog {own.derived('blog')}")
    with pytest.raises(CommandError, match="does not know the verification secret"):
        scene.newcomer.call(ops.DEPLOY, spec=to_json(BLOG))


@pytest.mark.long
def test_a_revocation_covers_what_the_application_has_dropped(scene: Scene) -> None:
    scene.follow(scene.refusal(ops.STATUS, app="shop").hint)
    scene.cluster.answer(scene.member, "deploy", {"spec": to_json(app(1, resilience=1))})
    scene.gary(f"gary grant shop {KEY} --revoke --with-shared")
    assert scene.access() == set()


@pytest.mark.long
def test_a_narrow_revocation_lists_what_remains_and_the_command_that_ends_it(scene: Scene) -> None:
    scene.follow(scene.refusal(ops.STATUS, app="shop").hint)
    scene.gary(f"gary grant --cluster {scene.cluster.operator(scene.member, NEWCOMER).credential('')} --role admin")
    *lines, last = scene.gary(f"gary grant --cluster {KEY} --revoke").stdout.splitlines()
    assert lines == [
        f"revoked the grant of {KEY} for the cluster",
        "the key still has these grants:",
        *(f"  {name}: admin" for name in ("proxy", DOCUMENT, "shop")),
    ]
    assert "revoked everywhere" in scene.gary(last.partition(": ")[2]).stdout
    assert scene.access() == set()
    assert KEY not in scene.gary("gary grant --list --json").stdout
