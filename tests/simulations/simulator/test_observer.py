"""The figures that a simulation reports."""

from simulations.observer import Observer
from tests.simulations.support import app, cluster_of, settled


def test_an_application_that_only_an_expelled_node_remembers_has_no_outage():
    cluster = settled(cluster_of(3, 1), app(3))
    observer, (first, _, expelled) = Observer(cluster, 0.0), cluster.hosts
    assert observer.sample(0).wanted == 3
    cluster.answer(first, "expel", {"node": expelled.name})
    cluster.run(10.0)
    cluster.answer(first, "remove", {"app": "shop"})
    cluster.run(10.0)
    assert observer.sample(0).wanted == 0
