"""Tests which of Docker's firewall rules are restored after a flush."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.network.firewall.engine_rules import drops_new_connections, restoration, tables, was_flushed

SAVED = """\
*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:DOCKER-USER - [0:0]
:office - [0:0]
:unrelated - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -o gary-0a1b2c3d -j DOCKER
-A FORWARD -j unrelated
-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT
-A DOCKER-USER -i eth0 -j office
-A office ! -s 203.0.113.0/24 -j DROP
COMMIT
*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A POSTROUTING -s 172.17.0.2/32 -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE
-A DOCKER -d 192.0.2.1/32 ! -i docker0 -p tcp -m tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80
COMMIT
"""
BEFORE, DEVICES, ADDRESSES = tables(SAVED), {"docker0", "gary-0a1b2c3d"}, {"172.17.0.2"}
DOCKERS = [line for line in SAVED.splitlines() if line[0] == "-" and "office" not in line and "unrelated" not in line]


@given(st.sets(st.sampled_from(DOCKERS)))
def test_exactly_the_lost_rules_are_added(lost: set[str]) -> None:
    now = tables("\n".join(line for line in SAVED.splitlines() if line not in lost))
    added = restoration(BEFORE, now, DEVICES, ADDRESSES).splitlines()
    assert sorted(line[3:] for line in added if line[0] == "-") == sorted(line[3:] for line in lost)


def test_restrictions_return_with_the_ports_but_other_rules_of_the_host_do_not() -> None:
    text = restoration(BEFORE, {}, DEVICES, ADDRESSES)
    assert "-I office ! -s 203.0.113.0/24 -j DROP" in text
    assert "-I FORWARD -j DOCKER-USER\nCOMMIT" in text, "it is inserted last, so it comes first"
    assert "unrelated" not in text


def test_a_user_chain_that_was_loaded_again_is_kept() -> None:
    assert "office" not in restoration(BEFORE, {"filter": [":DOCKER-USER"]}, DEVICES, ADDRESSES)


def test_rules_of_removed_containers_and_networks_stay_lost() -> None:
    text = restoration(BEFORE, {}, {"docker0"}, ())
    assert "172.17.0.2" not in text
    assert "gary-" not in text
    assert "MASQUERADE" in text


def test_the_removal_of_a_network_is_no_flush() -> None:
    now = tables(SAVED.replace("-A FORWARD -o gary-0a1b2c3d -j DOCKER\n", ""))
    assert not was_flushed(BEFORE, now, {"docker0"})
    assert was_flushed(BEFORE, now, DEVICES)


def rule(chain: str, *statements: object) -> dict[str, object]:
    return {"rule": {"chain": chain, "expr": list(statements)}}


def test_a_chain_that_accepts_only_replies_drops_new_connections() -> None:
    def accepting(key: str, value: object) -> dict[str, object]:
        return rule("forward", {"match": {"op": "in", "left": {"ct": {"key": key}}, "right": value}}, {"accept": None})

    replies = accepting("state", ["established", "related"])
    assert drops_new_connections([replies], "forward", follows_jumps=False)
    assert not drops_new_connections([replies, accepting("status", "dnat")], "forward", follows_jumps=False)


def test_a_followed_jump_accepts_connections_only_if_its_target_does() -> None:
    table = [rule("FORWARD", {"jump": {"target": "DOCKER-USER"}}), rule("INPUT", {"accept": None})]
    assert drops_new_connections(table, "FORWARD", follows_jumps=True)
    assert not drops_new_connections([*table, rule("DOCKER-USER", {"accept": None})], "FORWARD", follows_jumps=True)
    assert not drops_new_connections(table, "FORWARD", follows_jumps=False)
