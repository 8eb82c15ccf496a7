"""A deploy is not blamed for the crash loop of a service that it has not changed."""

import io

import pytest

from gary.runtime.memory import Behaviour
from simulations.cluster import Cluster
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of

NEVER_HEALTHY = """
name: shop
services:
  bad: {image: bad, restart: always, healthcheck: {test: 'true'}}
  client: {image: CLIENT, depends_on: {bad: {condition: service_healthy}}}
  web: {image: WEB}
"""


@pytest.fixture
def cluster() -> Cluster:
    cluster = cluster_of(1, 1)
    cluster.hosts[0].engine.behave("flaky", Behaviour(ends_after_s=15.0))
    cluster.hosts[0].engine.behave("bad", Behaviour(ends_after_s=0.2))
    cluster.hosts[0].engine.behave("brief", Behaviour(ends_after_s=3.0))
    return cluster


@pytest.fixture
def deploy(cluster, tmp_path):
    def run(*, worker: str, web: str) -> tuple[int, str]:
        file, errors = tmp_path / "compose.yaml", io.StringIO()
        file.write_text(f"name: shop\nservices:\n  worker: {{image: {worker}}}\n  web: {{image: {web}}}\n")
        code, output = run_gary(cluster, cluster.hosts[0], "deploy", str(file), errors=errors)
        return code, output + errors.getvalue()

    return run


def outcomes(cluster: Cluster) -> list[str]:
    return [row["outcome"] for row in cluster.answer(cluster.hosts[0], "history", {"app": "shop"})["generations"]]


def test_a_deploy_succeeds_beside_an_earlier_crash_loop_and_warns_about_it(cluster, deploy):
    assert deploy(worker="good", web="one")[0] == deploy(worker="flaky", web="one")[0] == 0
    cluster.run(60.0)
    code, output = deploy(worker="flaky", web="two")
    assert code == 0
    assert "worker keeps crashing" in output
    assert "shop: whole" not in output
    assert "gary rollback" not in output
    assert outcomes(cluster) == ["succeeded", "failed", "succeeded"]

    assert deploy(worker="flaky", web="bad")[0] == 1
    plan = cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "dry_run": True})
    assert plan["to_generation"] == 1


@pytest.mark.long
def test_a_deploy_that_changes_nothing_still_fails_for_a_crash_loop(cluster, deploy):
    deploy(worker="brief", web="one")
    cluster.run(20.0)
    assert deploy(worker="brief", web="one")[0] == 1
    assert set(outcomes(cluster)) == {"failed"}


@pytest.mark.long
@pytest.mark.parametrize("hosts", [1, 3])
def test_a_service_that_has_never_been_healthy_fails_only_the_deploys_that_need_it(hosts, tmp_path):
    cluster, file = cluster_of(hosts, 1), tmp_path / "compose.yaml"
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.2, healthy_after_s=5.0))

    def deploy(web: str, client: str) -> tuple[int, str]:
        file.write_text(NEVER_HEALTHY.replace("WEB", web).replace("CLIENT", client))
        arguments, errors = ("deploy", str(file), "--timeout", "30"), io.StringIO()
        code, output = run_gary(cluster, cluster.hosts[0], *arguments, errors=errors)
        return code, output + errors.getvalue()

    assert deploy("one", "one")[0] == 1
    for web in ("two", "three", "four"):
        code, output = deploy(web, "one")
        assert (code, "shop: deployed" in output, "gary rollback" in output) == (0, True, False), output
        assert "warning: " in next(line for line in output.splitlines() if "bad keeps crashing" in line)
    assert outcomes(cluster) == ["succeeded"] * 3 + ["failed"]
    assert cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "dry_run": True})["to_generation"] == 3
    assert deploy("four", "two")[0] == 1
    assert outcomes(cluster)[0] != "succeeded"


@pytest.mark.long
def test_a_deploy_of_one_service_succeeds_beside_a_paused_update_which_a_rollback_still_undoes(
    cluster, deploy, tmp_path
):
    assert [deploy(worker=worker, web="one")[0] for worker in ("good", "bad")] == [0, 1]
    file = tmp_path / "compose.yaml"
    for old, new in (("one", "two"), ("two", "three")):
        file.write_text(file.read_text().replace(old, new))
        assert run_gary(cluster, cluster.hosts[0], "deploy", str(file), "--service", "web")[0] == 0
    assert outcomes(cluster) == ["succeeded", "succeeded", "failed", "succeeded"]
    assert cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "dry_run": True})["to_generation"] == 1


@pytest.mark.long
def test_only_the_deploy_that_makes_a_service_a_cache_says_so(tmp_path):
    cluster, file = cluster_of(2, 1), tmp_path / "compose.yaml"

    def deploy(image):
        cache = "{image: cache, volumes: ['data:/data'], x-gary: {partition: heal}}"
        file.write_text(f"{{name: shop, services: {{web: {{image: {image}}}, cache: {cache}}}, volumes: {{data: }}}}")
        errors = io.StringIO()
        assert run_gary(cluster, cluster.hosts[0], "deploy", str(file), errors=errors)[0] == 0
        return errors.getvalue()

    assert "marks as a cache" in deploy("one")
    assert "marks as a cache" not in deploy("two")
