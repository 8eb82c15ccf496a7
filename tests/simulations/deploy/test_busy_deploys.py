"""A command waits only until its outcome is certain."""

from __future__ import annotations

import pytest

from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Dependency, Service, Spec, to_json
from tests.simulations.support import app, cluster_of, settled


@pytest.mark.long
@pytest.mark.parametrize("hosts", [1, 3])
def test_the_deploy_of_a_chain_of_100_services_is_saved_long_before_they_all_run(hosts: int) -> None:
    cluster = cluster_of(hosts, seed=1)
    for host in cluster.hosts:
        host.timing.write_s = host.timing.start_s = 0.01, 0.01
    names = [f"s{number:03}" for number in range(100)]
    needs = [(), *((Dependency(name),) for name in names)]
    chain = (Service(name, image="web", depends_on=needed) for name, needed in zip(names, needs, strict=False))
    began = cluster.clock.now
    answer = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(Spec("shop", tuple(chain)))})
    assert len(answer["durable_on"]) == hosts
    assert cluster.clock.now - began < 1.0


def test_a_waiting_client_learns_that_the_application_was_removed() -> None:
    cluster = settled(cluster_of(1, seed=1), app(1))
    cluster.answer(host := cluster.hosts[0], "remove", {"app": "shop"})
    for name, pause_s, details in (
        ("shop", 0, {"was_removed": True}),
        ("shop", 5, {"was_removed": True}),
        ("new", 0, {}),
    ):
        cluster.run(pause_s)
        with pytest.raises(CommandError) as caught:
            list(cluster.operator(host).command(ops.STATUS, {"app": name}))
        assert (caught.value.code, caught.value.details) == (ErrorCode.NOT_FOUND, details)
