"""The README's three commands on Debian 13, judged by Chromium while each host in turn is lost and replaced."""

import re
import shutil
import time
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import yaml

from tests.engines.https import Browser, acme_server, build_traefik, load_nginx, seen_as, site
from tests.engines.namespaces import address, run, workspace
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_btrfs, require_packages
from tests.inboxes import webhook
from tests.installing import readme
from tests.installing.booted_hosts import CLIENT, booted_hosts
from tests.installing.debian import prepared
from tests.installing.laptop import laptop_for

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

SITES = ("shop", "blog")


def with_docker(host, directory):
    """Let the helpers for images run ``docker`` on a booted host, with copies of their files in ``directory``."""

    def docker(*words, stdin=""):
        shutil.copytree(directory, host.root / "root/files", dirs_exist_ok=True)
        host.write("stdin", stdin)
        host.run(f"docker {' '.join(words).replace(str(directory), 'files')} < stdin")

    return SimpleNamespace(docker=docker)


def trusting(root, home):
    """Make Chromium trust the CA ``root``, and return a function that loads a site from a host."""
    (home / ".pki/nssdb").mkdir(parents=True)
    run(["certutil", "-d", f"sql:{home}/.pki/nssdb", "-N", "--empty-password"])
    run(["certutil", "-d", f"sql:{home}/.pki/nssdb", "-A", "-t", "C,,", "-n", "pebble", "-a"], stdin=root)

    def load(client, host, name):
        flags = ("--headless", "--no-sandbox", "--no-proxy-server", "--disable-gpu", "--dump-dom")
        names = f"--host-resolver-rules=MAP *.example.com {address(host.number)}, MAP * ~NOTFOUND"
        command = ["env", f"HOME={home}", "timeout", "20", "chromium", *flags, names, f"https://{name}.example.com/"]
        return client.run(["sh", "-c", '"$@" 2> /dev/null || true', "sh", *command])

    return load


def open_alerts(letters):
    """Return the problems that have begun and not ended. A failover has no end."""
    titles = set()
    for letter in letters:
        parts = [part.splitlines() for part in letter.body.split("\n\n")]
        if letter.title.startswith("Resolved: "):
            titles.discard(letter.title.removeprefix("Resolved: "))
        elif len(parts[0]) == 2:
            titles.add(letter.title)
        for first, *others in parts:
            if first == "Resolved:":
                titles -= {line.removeprefix("- ") for line in others}
            elif len(others) == 2:
                titles.add(first)
    return {title for title in titles if "failed over" not in title}


def test_two_sites_outlive_the_replacement_of_every_host(debian_13):
    system = prepared(debian_13)
    require_btrfs()
    require_packages("chromium", "libnss3-tools", "pebble")
    with (
        booted_hosts([system] * 3) as (hosts, client),
        laptop_for(hosts, client) as laptop,
        workspace() as directory,
        webhook(address(CLIENT), partial(in_namespace, client.network)) as hook,
    ):
        first, internet = hosts[0], SimpleNamespace(number=CLIENT, machine=client)
        waiter = SimpleNamespace(eventually=lambda condition, timeout_s, why: first.eventually(condition, why))
        with acme_server(waiter, internet, address(2), directory) as acme:
            print(laptop.answering(readme.SETUP, {"Continue?": "y"}))
            (images := directory / "images").mkdir()
            load_nginx([with_docker(first, images)], images)
            build_traefik(with_docker(first, images), acme, images / "traefik")
            print(laptop.run("gary https"))
            for name in SITES:
                (laptop.home / "compose.yaml").write_text(yaml.safe_dump(site(name, f"{name}.example.com")))
                print(laptop.run(readme.DEPLOY))
            laptop.run(f"gary notify add http://{address(CLIENT)}:{hook.port}/")
            load = partial(trusting(acme.root, directory), client)

            def wait_for_sites(on):
                for host, name in ((host, name) for host in on for name in SITES):
                    host.eventually(lambda h=host, n=name: f"# {n} " in load(h, n), f"Chromium loads {name}")

            wait_for_sites(hosts)
            for host in hosts:
                assert seen_as(internet, address(host.number), "shop.example.com", acme.root) == {address(CLIENT)}
            with closing(Browser(internet, address(first.number), "shop.example.com", acme.root)) as browser:
                assert browser.upload_for(seconds=70)  # By default, Traefik ends a request after 60 s.
            issued = acme.log.read_text().count("Issued certificate")
            for host in hosts:
                host.until("gary status edge -v | grep -cw current | grep -x 2 && gary doctor")
                time.sleep(10)  # The copies need a snapshot that has the certificates.
                others, told, lost_at = (
                    [each for each in hosts if each is not host],
                    len(hook.letters),
                    time.monotonic(),
                )
                host.power_off()
                wait_for_sites(others)
                print(f"without {host}, Chromium has loaded four pages after {time.monotonic() - lost_at:.0f} s")
                alarm = others[0].eventually(lambda told=told: hook.letters[told:], "a message")[0]
                assert (alarm.title.startswith(f"{host} is down"), "'gary setup'" in alarm.body) == (True, True)

                host.reinstall(system, len(hosts), laptop.public_key)
                refusal = laptop.run(f"gary setup root@{host}", exit_code=3)
                laptop.run(re.search(r"run '(ssh-keygen .*?)';", refusal)[1])
                print(screen := laptop.answering(f"gary setup root@{host}", {"Continue?": "y"}))
                assert "expel the dead node" in screen
                wait_for_sites(hosts)
                host.eventually(lambda: not open_alerts(hook.letters), f"no alert is open: {hook.letters}", 300)
            print(*(f"{letter.title}\n{letter.body}\n" for letter in hook.letters), sep="\n")
            assert acme.log.read_text().count("Issued certificate") == issued
        assert {row["state"] for row in laptop.gary("ps")["deployments"]} == {"whole"}
        assert [host.gary("doctor")["verdict"] for host in hosts] == ["ok"] * 3
