"""The drills and duplicates of 0.18 keep their isolation, their networks and their fingerprints."""

from gary.migration.specs import migrated_spec
from gary.spec import Network, decode, encode, fingerprint
from gary.spec.drills import Drill
from gary.spec.isolation import is_isolated

INTERNAL = [{"name": "default", "internal": True}]
LENT = {"repository": "/backups", "secret": {"kind": "secret", "name": "gary.backup-of.shop", "target": "/b"}}


def cut_off(volume="data", labels=None, **more):
    """Return a service as 0.18 isolated it. The fingerprints in the tests were computed by that release."""
    return {
        "image": "postgres",
        "mounts": [{"type": "volume", "source": volume, "target": "/data"}],
        "partition": "hold",
        "networks": ["default"],
        "log_driver": "json-file",
        "log_options": {"max-size": "10m"},
        "service_labels": labels or {"gary.copy-of": "shop"},
        "settings": {"oom_score_adj": 1000},
        **more,
    }


def test_a_drill_stays_one():
    db = cut_off("0123abcd-data", {"gary.drill": "shop ab12 0123abcd ff kept"})
    spec = migrated_spec({"name": "shop-drill", "networks": INTERNAL, "services": {"db": db}})
    assert (spec.drill, is_isolated(spec)) == (Drill("shop", "ab12", "0123abcd", "ff", is_kept=True), True)
    assert (fingerprint(spec.services[0]), spec.services[0].service_labels) == ("60ae82daafabcdde", ())
    assert (spec.networks, decode(encode(spec))) == ((Network("default", internal=True),), spec)


def test_a_duplicate_stays_isolated_and_can_finish_its_restore():
    restoring = {"backup": LENT, "restore": {"id": "0000000a", "backup": "3fa9c2d1"}}
    spec = migrated_spec({"name": "staging", "networks": INTERNAL, "services": {"db": cut_off()}, **restoring})
    assert (spec.copy_of, is_isolated(spec), spec.backup) == ("shop", True, None)
    assert (fingerprint(spec.services[0]), spec.restore.source.repository) == ("e729a3b60b2e1f07", "/backups")
    assert (spec.networks, decode(encode(spec))) == ((Network("default", internal=True),), spec)


def test_the_settings_of_the_original_are_stopped_where_a_rollback_had_connected_them():
    web = {"image": "web", "service_labels": {"gary.copy-of": "shop"}}
    spec = migrated_spec({"name": "staging", "services": {"db": cut_off(replicas=2), "web": web}})
    assert (spec.copy_of, is_isolated(spec)) == ("shop", False)
    assert [(each.is_isolated, each.replicas) for each in spec.services] == [(True, 0), (False, 1)]
