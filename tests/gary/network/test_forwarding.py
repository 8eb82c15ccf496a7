"""Where the rules for ingress ports go in the host's FORWARD chain."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from gary.network.base import NetworkFailed
from gary.network.firewall.forwarding import Forwarding, changes, forward

WANTED = Forwarding("GARY-INGRESS", ("-o garyh",))
CHAIN = ["-N GARY-INGRESS", "-A GARY-INGRESS -o garyh -j ACCEPT"]
JUMP = "-j GARY-INGRESS"


def listed(*rules: str) -> list[str]:
    return ["-P FORWARD DROP", "-N DOCKER-USER", *(f"-A FORWARD {rule}" for rule in rules)]


@pytest.mark.parametrize("second", ["-j DOCKER-ISOLATION-STAGE-1", "-j DOCKER-FORWARD"], ids=["20.10", "28"])
def test_the_jump_comes_after_dockers_and_before_the_operators_rules(second: str) -> None:
    assert changes(listed("-j DOCKER-USER", second, "-j REJECT"), WANTED)[-1] == f"-I FORWARD 3 {JUMP}"
    assert changes([*listed("-j DOCKER-USER", second, JUMP, "-j REJECT"), *CHAIN], WANTED) == []
    misplaced = [*listed(JUMP, "-j DOCKER-USER", second), *CHAIN]
    assert changes(misplaced, WANTED)[-2:] == [f"-D FORWARD {JUMP}", f"-I FORWARD 3 {JUMP}"]


def test_docker_user_is_passed_once_whether_docker_jumps_to_it_or_not() -> None:
    own_jump = "-A GARY-INGRESS -o garyh -j DOCKER-USER"
    assert changes([*listed(JUMP), *CHAIN], WANTED) == [":GARY-INGRESS - [0:0]", own_jump, CHAIN[1]]
    started = [*listed("-j DOCKER-USER", JUMP), CHAIN[0], own_jump, CHAIN[1]]
    assert changes(started, WANTED) == [":GARY-INGRESS - [0:0]", CHAIN[1]]


def test_without_ports_only_this_agents_rules_are_removed() -> None:
    nothing = replace(WANTED, matches=())
    assert changes(listed("-j GARY-7947-INGRESS"), nothing) == []
    assert changes([*listed(JUMP), *CHAIN], nothing)[-2:] == [f"-D FORWARD {JUMP}", "-X GARY-INGRESS"]


async def test_iptables_is_required_only_for_ingress_ports_and_not_with_dockers_nftables_backend(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    await forward(replace(WANTED, matches=()))
    nft = tmp_path / "nft"
    nft.write_text("#!/bin/sh\necho table ip filter\n")
    nft.chmod(0o755)
    with pytest.raises(NetworkFailed, match=r"cannot open ingress ports: .*apt install iptables"):
        await forward(WANTED)
    nft.write_text("#!/bin/sh\necho table ip docker-bridges\n")
    await forward(WANTED)
