"""What the spec of a duplicate keeps of its original."""

from dataclasses import replace

import pytest
from hypothesis import given

from gary.core.commands.backups.duplicates import duplicate
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.host.host_policy import host_use
from gary.model.errors import CommandError
from gary.spec import Backup, BackupPart, MountType, Network, PartKind, Restore, Retention, Service, Spec
from gary.spec.host_data import written_data
from gary.spec.isolation import is_isolated
from gary.spec.repositories import secret_file
from tests.gary.core.isolation.test_isolated_spec import RESET, bind, service, services, volume

SETTINGS = Backup("/backups", secret_file("backup", external="backup", value=b"x"), "0 3 * * *", Retention(last=1))
PLACEMENT = {"mode", "spread", "replicas_per_node_max"}


def restoring(*services, parts=()):
    networks = Network("back", subnet="172.20.0.0/24"), Network("front", external_name="proxy", key="key")
    return Spec("shop", services, networks=networks, backup=SETTINGS, restore=Restore("0000000a", "3fa9c2d1", parts))


def part(kind, name, *slots):
    return BackupPart(kind, name, slots, "ab" * 32)


@given(services("db"), services("vpn"))
def test_a_duplicate_has_nothing_that_leads_to_its_original(first, second):
    spec, _ = duplicate(restoring(first, second, service("web")), "test")
    assert (is_isolated(spec), spec.copy_of, spec.backup) == (True, "shop", None)
    assert spec.restore.source == Backup("/backups", secret_file("backup", value=b"x"))
    for each in spec.services:
        assert [name for name in RESET - PLACEMENT if getattr(each, name) != getattr(Service(""), name)] == []
        assert (each.labels, [file for file in each.files if file.external]) == ((), [])
        assert {Network(name, internal=True) for name in each.networks or ("none",)} <= set(spec.networks)
        use = host_use(replace(each, image=""))
        assert (use.access, use.resources) == ((), ())
        for mount in each.mounts:
            name = place_of("test", mount)[1]
            is_read = mount.type is MountType.BIND and mount.read_only and mount not in written_data(each)
            assert not name or name.startswith(("test_", "/var/lib/gary-apps/test/")) or is_read
            assert (mount.driver, mount.options) == ("", ())


def test_each_replica_gets_its_own_data_under_the_name_that_a_deploy_would_choose():
    db = service("db", volume("data", external_name="production"), bind("/srv/files", "/files"), replicas=2)
    parts = [part(PartKind.VOLUME, "production", f"db/{index}") for index in (1, 2)]
    spec, notes = duplicate(restoring(db, parts=(*parts, part(PartKind.PATH, "/srv/files", "db/1"))), "test")
    path = spec.services[0].mounts[1].source
    assert [(each.name, *each.slots) for each in spec.restore.parts] == [
        *(("test_data", "db/1"), ("test_data", "db/2")),
        (path, "db/1"),
    ]
    assert (path.startswith("/var/lib/gary-apps/test/files-"), notes) == (True, [])


def test_a_service_with_host_access_is_left_out_unless_it_has_data():
    original = restoring(service("db", volume("data"), network_mode="host"), service("web"))
    spec, notes = duplicate(original, "test")
    assert [each.name for each in spec.services] == ["web"]
    assert notes == ["db is left out, because it needs access to its host (network_mode: host)"]
    with pytest.raises(CommandError, match="db has data, but it needs access to its host"):
        duplicate(restoring(*original.services, parts=(part(PartKind.VOLUME, "shop_data", "db/1"),)), "test")
