"""With replication and failover at the top of a file, a service fails over with all its data, or not at all."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import pytest

from gary.compose import load
from gary.core.client.local_artifacts import LocalArtifacts
from gary.model.errors import CommandError
from gary.spec import Origin, Spec, to_json
from gary.spec.host_data import EMPTY
from simulations.commands import run
from simulations.content.host_data import mount_key
from simulations.content.image_builder import DeclaredImage, ImageBuilder
from simulations.content.placeholders import blobs_of, filled
from simulations.host import Host
from tests.simulations.replicated import Replicated
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import asked, is_whole, soak

pytestmark = pytest.mark.long

BOUND = {"type": "none", "o": "bind", "device": "/srv/paper"}
PROJECT = """
name: shop
x-gary: {replicate: {every: 10s}, partition: failover}
services:
  db: {image: rows}
  dns: {image: app, ports: ["53:53/tcp", "53:53/udp"], volumes: ["/var/run/docker.sock:/docker.sock"]}
  notes: {image: app, volumes: ["./data:/data", "./consume:/in"], network_mode: "service:dns"}
  dump: {image: app, volumes: ["./data/dumps:/dumps"], network_mode: none}
"""
SCENARIO = """
for = "90s"
hosts = [{ count = 3 }]
images = [{ name = "rows", origin = "public", volumes = ["/rows"] }]
deployments = [{ compose = "compose.yaml" }]
faults = [{ kind = "agent-crash", at = "40s", lasts = "40s", where = { running = "shop" } }]
"""


def compose(**services: list[str] | dict[str, Any]) -> Spec:
    """Return the application ``shop``. Each service is given by its keys, or just by its volumes."""
    written = {name: keys if isinstance(keys, dict) else {"volumes": keys} for name, keys in services.items()}
    file = {
        "name": "shop",
        "x-gary": {"replicate": {"every": "5s"}, "partition": "failover"},
        "services": {name: {"image": name, **keys} for name, keys in written.items()},
        "volumes": {"data": {}, "more": {}, "far": {"driver": "ceph"}, "disk": {"driver_opts": BOUND}},
    }
    return filled(load(None, {}, text=json.dumps(file)))


class Shop(Replicated):
    def up(self, spec: Spec, *images: DeclaredImage, **flags: bool) -> Any:
        """Deploy as the CLI does, wait for the first copies, and return the answer."""
        cluster, host = self.cluster, self.cluster.live()[0]
        built = {name: pin for name, pin in ImageBuilder(cluster, images).latest.items() if pin.origin is Origin.LOCAL}
        artifacts = LocalArtifacts(
            lambda node, ticket, content: cluster.upload(host, ticket, content),
            lambda line: None,
            at_hand=built,
            built=frozenset(built),
            blobs=blobs_of(spec),
        )
        answer = cluster.operator(host).deploy({"spec": to_json(spec), **flags}, artifacts)
        assert self.becomes_whole()
        cluster.run(15.0)
        return answer

    def becomes_whole(self) -> bool:
        return self.cluster.run_until(lambda: is_whole(self.cluster, self.cluster.live()[0]), 40.0, 1.0)

    def ask(self, operation: str, **arguments: object) -> Any:
        return list(asked(self.cluster, self.cluster.live()[0], operation, {"app": "shop", **arguments}))[-1]

    def host_of(self, service: str) -> Host:
        (name,) = self.cluster.running()[f"{service}/1"]
        return next(host for host in self.cluster.hosts if host.name == name)

    def lose_host_of(self, service: str) -> Host:
        self.cluster.kill(home := self.host_of(service))
        self.cluster.run(40.0)
        return home

    def writers(self, service: str, target: str) -> set[str]:
        """Return the hosts on which the data was written that the service now has at ``target``."""
        host = self.host_of(service)
        requests = (host.data.requests[id] for id in host.engine.living(self.cluster.clock.now))
        request = next(request for request in requests if request.service.name == service)
        key = mount_key(request, next(mount for mount in request.service.mounts if mount.target == target))
        return {run.host for run in host.data.contents_for(request, key).get(key, ())}

    def prediction(self, service: str) -> Any:
        rows = facts_of(self.cluster).loss([self.host_of(service).node])["replicas"]
        return next(row for row in rows if row["slot"] == f"{service}/1")


def outcomes(answer: Any) -> dict[str, str]:
    return {row["service"]: row["outcome"] for row in answer["host_loss"]}


@pytest.mark.parametrize("source", ["./data", "/etc/letsencrypt", soak("/usr/local/pgdata")])
def test_a_path_with_data_is_named_in_the_plan_and_fails_over(source: str) -> None:
    it, spec = Shop(), compose(db=[f"{source}:/data"])
    answer = it.up(spec)
    assert outcomes(answer) == {"db": "fails_over"}
    assert any(source.lstrip(".") in note and "exclude_data" in note for note in answer["notes"])
    assert it.up(spec)["generation"] == 1
    assert it.lose_host_of("db").name in it.writers("db", "/data")


@pytest.mark.parametrize("origin", ["public", "local"])
def test_a_volume_that_only_the_image_declares_fails_over_and_needs_no_new_format(origin: str) -> None:
    it, spec = Shop(), compose(db=[], web=[])
    images = DeclaredImage("db", origin, volumes=("/data",)), DeclaredImage("web", origin)
    assert outcomes(it.up(spec, *images)) == {"db": "fails_over"}
    assert it.up(spec, *images)["generation"] == 1
    assert it.lose_host_of("db").name in it.writers("db", "/data")


def test_an_image_that_cannot_be_inspected_is_reported_and_covered_by_the_next_deploy() -> None:
    it, spec = Shop(), compose(db=[])
    it.cluster.registry.volumes["db"] = ("/data",)
    assert "cannot tell whether the image of db declares a volume" in it.up(spec)["warnings"][0]
    assert it.prediction("db")["reason"] == "it waits for its host, which has the only copy of its data"
    assert outcomes(it.up(spec)) == {"db": "fails_over"}
    assert it.lose_host_of("db").name in it.writers("db", "/data")


def test_the_writers_and_readers_of_nested_paths_use_one_store() -> None:
    it = Shop()
    it.up(
        compose(
            sorter=["/srv/lib:/lib"],
            fetcher=["/srv/lib/new:/new"],
            player=["/srv/lib/new:/new:ro"],
            index=["/srv/lib/films:/films:ro"],
        )
    )
    assert [len(group["slots"]) for group in it.ask("status")["replication"]] == [4]
    assert it.lose_host_of("sorter").name in it.writers("player", "/new")
    assert len(it.serving()) == 1


def test_a_service_with_a_volume_driver_waits_for_its_host() -> None:
    it = Shop()
    assert outcomes(it.up(compose(db=["data:/data", "far:/far"]))) == {"db": "waits"}
    check_waits_for_the_host_of_its_volume_driver(it)


def check_waits_for_the_host_of_its_volume_driver(it: Shop) -> None:
    home = it.host_of("db")
    it.cluster.run(15.0)
    assert "far of db" in it.prediction("db")["reason"]
    assert "EMPTY" in it.prediction("db")["remedy"]["effect"]
    with pytest.raises(CommandError, match="far of db"):
        it.ask("move", slot="db/1")
    it.lose_host_of("db")
    assert not it.serving()
    assert "far of db" in it.ask("status")["replication"][0]["waiting"]["reason"]
    assert "EMPTY" in it.ask("status")["missing"][0]["detail"]
    with pytest.raises(CommandError, match="far of db"):
        it.ask("promote", slot="db/1")
    it.cluster.start(home)
    assert it.until_served() is home


def test_a_service_fails_over_without_a_volume_that_it_excludes() -> None:
    it = Shop()
    it.up(compose(db={"volumes": ["data:/data", "far:/far"], "x-gary": {"exclude_data": ["far"]}}))
    with pytest.raises(CommandError, match="its data is in replicated storage"):
        it.up(compose(db={"volumes": ["data:/data", "more:/more"], "x-gary": {"exclude_data": ["data"]}}))
    assert it.lose_host_of("db").name in it.writers("db", "/data")


def test_only_the_service_in_the_host_network_is_held() -> None:
    it = Shop()
    spec = compose(
        dns={"volumes": ["more:/data"], "network_mode": "host", "x-gary": {"colocate": False}},
        vpn={"ports": ["53:53/tcp", "53:53/udp"]},
        db={"volumes": ["data:/data"], "network_mode": "service:vpn"},
        dump={"volumes": ["data:/data:ro"], "network_mode": "none"},
    )
    answer = it.up(spec)
    assert outcomes(answer) == {"db": "fails_over", "dns": "waits"}
    assert any("network_mode" in warning for warning in answer["warnings"])
    assert it.prediction("dns")["outcome"] == "stays_down"
    assert it.lose_host_of("db").name in it.writers("dump", "/data")


def test_the_simulator_counts_a_sidecar_as_reachable_unless_its_owner_is_fenced() -> None:
    it = Shop()
    it.up(compose(vpn=[], db={"volumes": ["data:/data"], "network_mode": "service:vpn"}))
    it.cluster.kill(home := it.host_of("db"), with_host=False)
    it.until_served(but=home)
    home.fences.clear()
    assert [home.fenced_from_s(id) for id in home.engine.living(it.cluster.clock.now)] == [math.inf] * 2


def test_a_writer_that_depends_on_a_reader_of_its_data_starts() -> None:
    Shop().up(compose(certbot={"volumes": ["data:/data"], "depends_on": ["proxy"]}, proxy=["data:/data:ro"]))


def test_gary_simulate_finds_no_fault_in_a_file_with_each_kind_of_data(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    (tmp_path / "mine.toml").write_text(SCENARIO)
    assert run(["run", str(tmp_path / "mine.toml")]) == 0


@pytest.mark.parametrize("source", ["/home", ".", "/mnt/nas/films"])
def test_a_directory_that_others_use_stays_where_it_is(source: str) -> None:
    it, spec = Shop(), compose(web=[f"{source}:/files"])
    path = spec.services[0].mounts[0].source
    for host in it.cluster.hosts:
        host.files.own[path], host.files.network_mounts = EMPTY, {"/mnt/nas"}
    it.cluster.hosts[1].files.own[path] = "tree:theirs"
    answer = it.up(spec)
    assert all(path in host.files.own for host in it.cluster.hosts)
    assert outcomes(answer) == {"web": "waits"}
    it.lose_host_of("web")
    assert not it.serving()


@pytest.mark.parametrize("source", ["./consume", "/srv/paper/consume"])
def test_a_drop_folder_is_at_its_path_on_whichever_host_runs_the_service(source: str) -> None:
    it, spec = Shop(), compose(paper=[f"{source}:/in", "data:/data"], scanner=[f"{source}:/out"])
    path = spec.services[1].mounts[0].source
    it.up(spec)
    assert path in it.host_of("paper").files.own
    assert it.lose_host_of("paper").name in it.writers("paper", "/data")
    assert path in it.host_of("paper").files.own
    assert it.host_of("scanner") is it.host_of("paper")


def test_an_application_whose_data_cannot_be_replicated_is_degraded() -> None:
    it = Shop()
    it.up(compose(db={"volumes": ["data:/data"], "x-gary": {"replicate": False}}))
    it.host_of("db").lacks_btrfs = True
    it.cluster.deploy(it.cluster.hosts[0], compose(db=["data:/data"]))
    it.cluster.run(15.0)
    assert (it.ask("status")["state"], it.ask("ps")["deployments"][0]["state"]) == ("degraded", "degraded")
    it.host_of("db").lacks_btrfs = False
    assert it.becomes_whole()


@pytest.mark.parametrize(("index", "source"), [(1, "/srv/paper"), (2, "disk")])
def test_paths_that_only_one_host_has_fail_over_and_cause_no_warning(index: int, source: str) -> None:
    it = Shop()
    home = it.cluster.hosts[index]
    home.files.own |= dict.fromkeys(("/srv/paper", "/srv/consume"), "tree:theirs")
    answer = it.up(compose(paper=[f"{source}:/data", "/srv/consume:/in"]))
    assert it.lose_host_of("paper") is home
    assert home.name in it.writers("paper", "/data")
    assert not answer["warnings"]


def test_a_group_begins_on_the_data_disk_that_is_not_empty() -> None:
    it = Shop()
    for host, imprint in zip(it.cluster.hosts, (EMPTY, "tree:theirs", EMPTY), strict=True):
        host.files.own["/srv/paper"] = imprint
    it.up(compose(index=["data:/data"], paper=["data:/data", "disk:/disk"]))
    assert it.host_of("paper") is it.cluster.hosts[1]


def test_a_new_path_is_refused_while_only_another_host_has_it() -> None:
    it, spec = Shop(), compose(paper=["data:/data", "disk:/disk"])
    it.up(compose(paper=["data:/data"]))
    home = it.host_of("paper")
    other = next(host for host in it.cluster.hosts if host is not home)
    other.files.own["/srv/paper"] = "tree:theirs"
    with pytest.raises(CommandError, match=f"/srv/paper has data on {other.name}, but"):
        it.up(spec)
    with pytest.raises(CommandError, match=f"renamed/1 needs it on {home.name}"):
        it.up(compose(paper=[], renamed=["data:/data", "disk:/disk"]))
    it.cluster.kill(other)
    it.cluster.run(20.0)
    with pytest.raises(CommandError, match=f"cannot check whether /srv/paper has data on {other.name}"):
        it.up(spec, new_data=True)
    home.files.own["/srv/paper"] = EMPTY
    it.up(spec, new_data=True)


def test_a_writer_that_starts_after_its_group_began_gets_its_uploaded_directory() -> None:
    it = Shop()
    it.up(compose(php=["data:/data"], web={"volumes": ["data:/data", "./site:/site"], "depends_on": ["php"]}))
    assert it.lose_host_of("web").name in it.writers("web", "/site")


def test_the_image_volume_of_a_service_whose_network_another_uses_fails_over() -> None:
    it, spec = Shop(), compose(db=[], side={"volumes": ["data:/data"], "network_mode": "service:db"})
    it.up(spec, DeclaredImage("db", "public", volumes=("/rows",)))
    assert it.lose_host_of("db").name in it.writers("db", "/rows")


def test_a_simulated_host_runs_the_platform_that_the_service_asks_for() -> None:
    image = DeclaredImage("db", "public", platforms=("linux/amd64", "linux/386"))
    Shop().up(compose(db={"platform": "linux/386"}), image)
