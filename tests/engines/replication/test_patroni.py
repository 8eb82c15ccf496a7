"""Tests the guide to synchronous PostgreSQL with its own files. ``pytest -rP`` shows how long commits paused."""

from __future__ import annotations

import re
import time

import pytest

from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.patroni import PATIENCE_S, Patroni, Writer, guide_commands
from tests.engines.requirement import require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

CUT_OFF_S = 2.0


def test_no_acknowledged_row_is_lost_with_the_primarys_host_which_returns_as_a_standby() -> None:
    require_engines()
    with cluster(4, has_disks=True) as hosts:
        patroni = Patroni(hosts)
        patroni.deploy()
        primary = patroni.wait_until_ready()["leader"]
        standbys = [host for host in patroni.hosts if host is not primary]
        assert primary.disk is not None
        primary.disk.sync()
        writer = Writer(hosts, hosts.hosts[-1], patroni.hosts)
        with writer.writing():
            writer.wait_for_commits("the deploy")
            # An asynchronous primary would now acknowledge rows that no standby has.
            for standby in standbys:
                standby.lose_all_from(primary)
            time.sleep(CUT_OFF_S)
            primary.cut_power()
            for standby in standbys:
                standby.lose_nothing()
            writer.wait_for_commits("the power loss")
        assert writer.missing() == set()

        primary.boot()
        assert patroni.wait_until_ready()["leader"] is not primary
        hosts.eventually(lambda: not writer.missing(primary), PATIENCE_S, "the old primary has all rows")


def test_no_acknowledged_row_is_lost_in_an_update_a_reboot_or_the_replacement_of_a_host(hosts: Cluster) -> None:
    patroni = Patroni(hosts)
    patroni.deploy()
    patroni.wait_until_ready()
    assert "Sync Standby" in patroni.gary(guide_commands("Deploy")[-1])
    writer = Writer(hosts, hosts.hosts[-1], patroni.hosts)
    with writer.writing():
        writer.wait_for_commits("the deploy")

        update(hosts, patroni)
        primary = patroni.wait_until_ready()["leader"]
        writer.wait_for_commits("the update")

        patroni.gary(f"drain {primary}")
        primary.agent.stop(is_host_shutting_down=True)
        primary.engine.stop()
        primary.power_off()
        writer.wait_for_commits("the primary's shutdown")
        primary.boot()
        patroni.gary(f"undrain {primary}")
        roles = patroni.wait_until_ready()

        (reinit,) = guide_commands("Update or reboot")
        assert "Success" in patroni.gary(reinit.replace("db3", f"db{patroni.slots(roles['replica'])['db']}"))
        lost = patroni.wait_until_ready()["sync_standby"]
        writer.wait_for_commits("the boot and a new copy")

        slots, new = patroni.slots(lost), hosts.hosts[3]
        lost.power_off()
        writer.wait_for_commits("the loss of the synchronous standby")
        replace(hosts, patroni, lost, slots, new)
        writer.servers = patroni.hosts
        primary = patroni.wait_until_ready()["leader"]
        assert patroni.slots(new) == slots
        writer.wait_for_commits("the replacement")

        primary.power_off()  # etcd now needs the new member for a majority.
        writer.wait_for_commits("the loss of the primary")
    assert writer.missing() == set()


def update(hosts: Cluster, patroni: Patroni) -> None:
    """Deploy a change to both services, as a new image would be."""
    before = {each.id for each in hosts.placed()}
    services = {name: {"environment": {"VERSION": "2"}} for name in ("etcd", "db")}
    patroni.deploy(hosts.write({"name": "postgres", "services": services}))
    assert not before & {each.id for each in hosts.placed()}


def replace(hosts: Cluster, patroni: Patroni, lost: Host, slots: dict[str, str], new: Host) -> None:
    """Add the host ``new``, and run the guide's commands for the ``slots`` that ``lost`` had."""
    patroni.hosts = [*(host for host in patroni.hosts if host is not lost), new]
    new.agent.start()
    new.agent.gary("join", "--token", patroni.hosts[0].agent.invite())
    hosts.eventually(lambda: hosts.sees(patroni.hosts[0], patroni.hosts), PATIENCE_S, "the new host has joined")
    member = f"etcd{slots['etcd']}"
    names = {"node-3": lost.name, "etcd3": member, "etcd/3": f"etcd/{slots['etcd']}", "db/3": f"db/{slots['db']}"}
    for command in guide_commands("Replace a lost host"):
        filled = re.sub("|".join(names), lambda match: names[match[0]], command)
        output = patroni.gary(filled if filled.startswith("exec") else f"{filled} --yes")
        if command.endswith("member list"):
            (names["ID"],) = re.findall(rf"^(\w+), started, {member},", output, re.MULTILINE)
