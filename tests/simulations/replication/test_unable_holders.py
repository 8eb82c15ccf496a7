"""What status says while no host with a copy can start a replicated service."""

from tests.simulations.replication.test_last_writes import settled, status_of


def test_status_announces_no_takeover_while_no_holder_can_start_the_service():
    world, home, others = settled()
    for host in others:
        host.engine.go_down()
    world.cluster.run(60.0)
    world.cluster.kill(home)
    world.cluster.run(30.0)
    waiting = status_of(world, others[0])["waiting"]
    assert "cannot take over" in waiting["reason"]
    assert (waiting["code"], waiting["needs_operator"]) == ("holders_unable", False)

    others[0].engine.come_up()
    assert world.until_served(120.0) is others[0]
