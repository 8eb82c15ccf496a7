"""The guide's ``gary https --dns`` and ``--claim``, with real Traefik, Pebble and BIND. h4 is the internet.

The sites' names have no address records, so only a DNS challenge can succeed.
"""

from __future__ import annotations

import contextlib
import http.client
import re
import signal
import time

import pytest

from tests.engines.engines import image_archive
from tests.engines.https import GUIDE, Browser, acme_server, build_traefik, load_nginx, site
from tests.engines.namespaces import run
from tests.engines.networks.test_claim_commands import empty_script, set_secret
from tests.engines.requirement import require_btrfs, require_programs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0
EDGE = "edge.example.com"
_ZONE = "$TTL 1\n@ SOA ns1 hostmaster 1 3600 600 86400 1\n@ NS ns1\nns1 A {ip}\n"
_NAMED = """
{keys}
options {{ directory "{directory}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; }};
controls {{ }};
zone "example.com" {{ type primary; file "zone"; update-policy {{ {grant} grant shop name {edge}. A; }}; }};
"""


def from_guide(pattern):
    (found,) = re.findall(pattern, GUIDE.read_text(), re.DOTALL)
    return found


def look_up(server, name):
    return server.machine.run(["sh", "-c", f"dig @{server.ip} +short +tries=1 {name} || true"]).strip()


@contextlib.contextmanager
def bind(hosts, server, keys, directory):
    """Serve example.com from ``server``, as the name server of all hosts."""
    grant = from_guide(r"`update-policy \{ (.*?) \};`")
    (directory / "zone").write_text(_ZONE.format(ip=server.ip))
    (directory / "named.conf").write_text(_NAMED.format(keys=keys, directory=directory, grant=grant, edge=EDGE))

    def use_name_server(ip):
        for host in (host for host in hosts.hosts if host.is_on):
            host.machine.run(["sh", "-c", f"echo nameserver {ip} > /run/docker/resolv.conf"])

    with contextlib.ExitStack() as stack:
        log = stack.enter_context((directory / "named.log").open("wb"))
        process = server.machine.spawn(["named", "-g", "-4", "-n", "1", "-c", str(directory / "named.conf")], log)
        stack.callback(process.wait, 10)
        stack.callback(process.send, signal.SIGKILL)
        hosts.eventually(lambda: look_up(server, "ns1.example.com") == server.ip, PATIENCE_S, "BIND has started")
        stack.callback(use_name_server, "127.0.0.1")
        use_name_server(server.ip)
        yield


def test_a_wildcard_serves_only_unused_names_and_the_record_follows_the_proxy(hosts, tmp_path):
    require_btrfs()
    require_programs("named", "tsig-keygen", "nsupdate", "dig")
    three, internet = hosts.start_agents(3), hosts.hosts[3]
    first, keys = three[0], {name: run(["tsig-keygen", name]) for name in ("acme", "shop")}
    (secret,) = re.findall(r'secret "(.*)"', keys["acme"])
    load_nginx(three, tmp_path)
    first.engine.import_image(image_archive("nsupdate"), "alpine:3.22", above=[empty_script("bin/apk")])

    def page(name):
        ip, domain = look_up(internet, EDGE), "example.com" if name == "parent" else f"{name}.example.com"
        try:
            with contextlib.closing(Browser(internet, ip, domain, acme.root, 1.0)) as browser:
                return browser.get().split()[0]
        except (OSError, http.client.HTTPException) as error:
            return repr(error)

    def wait_for(**pages):
        hosts.eventually(lambda: {name: page(name) for name in pages} == pages, PATIENCE_S, str(pages))

    with (
        bind(hosts, internet, "\n".join(keys.values()), tmp_path),
        acme_server(hosts, internet, "", tmp_path, name_server=f"{internet.ip}:53") as acme,
    ):
        build_traefik(first, acme, tmp_path / "image")
        (claim := tmp_path / "claim.yaml").write_text(from_guide(r"```yaml\n(# claim.yaml\n.*?)```"))
        options = ["--address", EDGE, "--claim", str(claim), "--dns", from_guide(r"\$ gary https --dns (\w+)")]
        set_secret(first, "tsig_key", keys["shop"])
        assert "gary secret set acme_dnsupdate < FILE" in first.agent.run("https", *options).talk
        settings = from_guide(r"\$ cat acme.env\n(.*?)\$").replace("=SECRET", f"={secret}")
        set_secret(first, "acme_dnsupdate", f"{settings}DNSUPDATE_SEQUENCE_INTERVAL=2")  # The default is a minute.
        done = first.agent.run("https", *options)
        print(done.output, done.talk)
        assert (done.exit_code, f"CNAME {EDGE}." in done.output) == (0, True)
        forgetful = first.agent.run("https", *options[:4])
        assert "--dns dnsupdate; to change it, add --yes" in " ".join(forgetful.talk.split())

        hosts.deploy(first, site("a", "a.example.com"))  # Its rule is as long as the wildcard's.
        wait_for(a="a")
        hosts.deploy(first, site("tenants", "example.com", "*.example.com"))
        wait_for(a="a", other="tenants", parent="tenants")
        first.agent.gary("stop", "a")
        wait_for(a="503", other="tenants")
        first.agent.gary("start", "a")
        wait_for(a="a")
        failing = site("a", "a.example.com")
        failing["services"]["web"]["command"] = ["false"]
        first.agent.gary("deploy", str(hosts.write(failing)), "--detach")
        wait_for(a="503")
        first.agent.gary("remove", "a")
        wait_for(a="tenants")
        first.agent.gary("stop", "tenants")
        wait_for(other="503")
        first.agent.gary("start", "tenants")
        hosts.eventually(
            lambda: "*.example.com has a certificate" in first.agent.run("events", "tenants").output,
            PATIENCE_S,
            "Gary has seen the wildcard certificate",
        )
        assert [text for text in (secret, "Unable to obtain") if text in first.agent.run("logs", "edge").output] == []

        saved_at = time.monotonic()

        def are_copied():
            (group,) = first.agent.gary("status", "edge")["replication"]
            ages_s = [each["age_s"] for each in group["copies"] if each["age_s"] is not None]
            return len(ages_s) == 2 and max(ages_s) < time.monotonic() - saved_at

        hosts.eventually(are_copied, PATIENCE_S, "the certificates are copied")
        (lost,) = (host for host in three if host.ip == look_up(internet, EDGE))
        lost.power_off()
        wait_for(other="tenants")
        assert acme.log.read_text().count("Issued certificate") == 2
    hosts.reset()
