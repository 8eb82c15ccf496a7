"""On a cluster that replaces a lost one, the backup of the still empty application never hides the real ones."""

import pytest

from gary.core.commands.deploy.backup_check import WAIT_S
from gary.model.errors import CommandError
from gary.spec import to_json
from tests.simulations.backups.test_backups import Site, shop
from tests.simulations.support import settled

pytestmark = pytest.mark.long


def deploy(site, spec):
    return " ".join(site.cluster.answer(site.cluster.hosts[0], "deploy", {"spec": to_json(spec)})["warnings"])


def advice(site):
    findings = site.cluster.answer(site.member, "doctor", {})["findings"]
    return " ".join(finding["remedy"] for finding in findings if "backup" in finding["what"])


def test_an_operator_who_deploys_first_is_led_to_the_real_backup_and_chooses_once():
    old = Site(spec := shop(schedule="0 3 1 1 *"), hosts=1)
    real, new = old.backup()["id"], Site(None, seed=2, after=old)
    assert f"gary restore shop --backup {real}" in deploy(new, spec)
    new.until(lambda: new.status()["state"] == "whole")
    assert "gary restore shop" in advice(new)
    empty = new.backup()["id"]
    new.ask("read_backup", id=real)  # A dry run is no choice.
    with pytest.raises(CommandError, match="several clusters") as refusal:
        new.restore()
    assert f"{real} (another cluster" in refusal.value.hint
    assert f"{empty} (this cluster" in refusal.value.hint

    new.restore(id=real)
    new.until(new.is_restored)
    assert empty not in str(new.status()["backup"])
    new.cluster.answer(new.member, "start", {"app": "shop"})
    assert "gary start shop --resume" in advice(new)
    new.starts.clear()
    new.cluster.answer(new.member, "start", {"app": "shop", "resume": True})
    new.cluster.run(5.0)
    assert (new.status()["backup"]["is_paused"], new.starts) == (False, [])

    settled(new.cluster, shop())
    new.cluster.restart(new.member)
    new.cluster.run(10.0)
    assert {new.ask("read_backup", host)["id"] for host in new.cluster.hosts} == {real}
    assert new.backup()["id"] == new.ask("read_backup")["id"]


@pytest.mark.parametrize(
    ("fault", "cause"), [({"hangs": True}, f"within {WAIT_S:g} s"), ({"error": "denied"}, "denied")]
)
def test_an_unreachable_repository_does_not_fail_a_first_deploy(fault, cause):
    old = Site(None, hosts=1)
    assert "backup" not in deploy(old, shop())
    for name, value in fault.items():
        setattr(old.repository, name, value)
    new = Site(None, hosts=1, seed=2, after=old)
    assert cause in deploy(new, shop())
    assert cause not in deploy(new, shop())
