"""A power loss is reported to a real webhook and a real mail server, and their URLs stay secret."""

from __future__ import annotations

import time
from functools import partial

import pytest

from tests.engines.applications import application
from tests.engines.canaries import canary, found
from tests.engines.hosts import Cluster
from tests.engines.namespaces import address
from tests.engines.outside import in_namespace
from tests.engines.test_no_value_is_seen import host_data
from tests.inboxes import mail_server, webhook

pytestmark = pytest.mark.engine

MESSAGE_S = 30.0


def test_a_power_loss_is_reported_within_30_s_by_webhook_and_mail_and_no_url_leaks(hosts: Cluster) -> None:
    since_s, nodes, outside = time.time(), hosts.start_agents(3), hosts.hosts[3]
    server, opener = address(outside.number), partial(in_namespace, outside.machine.network)
    secrets, outputs = {where: canary(where) for where in ("hook", "mail", "dead")}, {}
    with webhook(server, opener) as hook, mail_server(server, opener) as mail:
        urls = {
            "hook": f"http://{server}:{hook.port}/{secrets['hook']}",
            "mail": f"mailto://{server}:{mail.port}?from=gary@example.org&to={secrets['mail']}@example.org",
            "dead": f"json://{server}:1/{secrets['dead']}",
        }

        def run(exit_code: int, *words: str, stdin: str = "") -> str:
            done = nodes[0].agent.run("notify", *words, stdin=stdin)
            assert done.exit_code == exit_code, done
            outputs[" ".join(words)] = (done.output + done.talk).encode()
            return done.output

        for name, url in urls.items():
            run(0, "add", "--name", name, stdin=f"{url}\n")
        run(2, "add", "--json", stdin=f"syslog://{secrets['dead']}")
        assert run(1, "test").splitlines() == [
            "dead: cannot send from h1: connection refused",
            "hook: sent from h1",
            "mail: sent from h1",
        ]
        run(0, "list", "--json")
        hosts.deploy(nodes[0], application(3))
        first, *survivors = sorted(nodes, key=lambda host: host.agent.ask("/v1/version")["node"])

        lost_at = time.monotonic()
        first.power_off()

        title = f"{first.name} is down"
        hosts.eventually(lambda: hook.find(title) and mail.find(title), MESSAGE_S, "both have the message")
        for letter in (hook.find(title), mail.find(title)):
            assert letter.at - lost_at < MESSAGE_S
            assert "Run: gary nodes" in letter.body
            assert found(secrets, letter.to.encode())
    failure = b"cannot send to the receiver dead: connection refused"
    hosts.eventually(lambda: any(failure in host.agent.log.read_bytes() for host in survivors), 60.0, "it is logged")
    for host in survivors:
        outputs |= {f"{where} of {host}": data for where, data in host_data(host, since_s)}
        outputs[f"log of {host}"] = host.agent.log.read_bytes()
    assert {where: seen for where, data in outputs.items() if (seen := found(secrets, data))} == {}
