"""What the sections of ``gary status`` list."""

import io

from tests.simulations.containers.test_hooks import Shop
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, cluster_of, settled


def test_a_hook_that_runs_is_not_missing():
    shop = Shop()
    shop.deploy("2")
    assert shop.cluster.run_until(lambda: "web-pre-start-1/1" in shop.cluster.running(), 20.0)
    shop.cluster.run(1.5)
    page = run_gary(shop.cluster, shop.cluster.hosts[0], "status", "shop")[1]
    assert "1 running" in page
    assert [line.split()[0] for line in page.partition("Missing\n")[2].splitlines()] == ["web/1"]


def test_the_status_names_a_dead_host_after_its_replica_has_moved_until_it_is_expelled():
    cluster = settled(cluster_of(5, seed=1), app(1))
    (lost,) = (host for host in cluster.hosts if [host.name] == cluster.running()["web/1"])
    unrelated = next(host for host in cluster.hosts if not host.agent.deployments)
    for host in (lost, unrelated):
        cluster.kill(host)
    cluster.run(120.0)
    asked = cluster.live()[0]
    assert f"Nodes that are down\n  {lost.name};" in run_gary(cluster, asked, "status", "shop")[1]
    cluster.answer(asked, "expel", {"node": lost.name})
    cluster.run(5.0)
    assert "that are down" not in run_gary(cluster, asked, "status", "shop")[1]


def test_the_error_of_a_deploy_gives_the_reason_of_a_failed_hook_once():
    shop = Shop()
    shop.deploy("bad")
    shop.cluster.run(20.0)
    errors = io.StringIO()
    run_gary(shop.cluster, shop.cluster.hosts[0], "scale", "shop", "web=1", errors=errors)
    error = errors.getvalue().partition("gary: shop did not converge")[2]
    assert (error.count("exited with code 1"), "wrote no logs" in error) == (1, True), error
