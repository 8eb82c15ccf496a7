"""All hosts and the Compose files are lost. The sites return with their data and HTTPS, by Gary's hints alone."""

import contextlib
import re
import time
from functools import partial
from types import SimpleNamespace

import pytest
import yaml

from tests.engines.backups.test_backups import s3_server
from tests.engines.hosts import in_parallel
from tests.engines.https import Browser, acme_server, build_traefik, load_nginx, site
from tests.engines.namespaces import address, workspace
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_btrfs, require_packages
from tests.inboxes import webhook
from tests.installing.booted_hosts import CLIENT, booted_hosts
from tests.installing.debian import cached_package, prepared
from tests.installing.laptop import laptop_for
from tests.installing.test_three_commands import with_docker

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

SITES = ("shop", "blog")
SECRET = "RESTIC_PASSWORD=kept-elsewhere\nAWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=not-so-secret\n"


def deploy_and_back_up(laptop, name, repository):
    file = site(name, f"{name}.example.com")
    file["services"]["web"]["volumes"] = ["pages:/etc/nginx/conf.d"]
    file |= {"volumes": {"pages": {}}, "secrets": {"backup": {"file": "backup.env"}}}
    file["x-gary"] = {"backup": {"repository": repository, "secret": "backup", "schedule": "0 3 1 1 *"}}
    (laptop.home / "compose.yaml").write_text(yaml.safe_dump(file))
    print(laptop.run("gary deploy; rm compose.yaml"))
    laptop.run(f"gary exec {name}/web -- sed -i 's/# /# saved /' /etc/nginx/conf.d/default.conf; gary backup {name}")


def hint(output, beginning):
    return re.search(f"{beginning}.*", output)[0]


def follow(laptop, command, values):
    """Run a restore, and then each command that it lists, with ``values`` for the placeholders. Return them all."""
    done, pending = [], [command]
    while pending:
        done.append(command := pending.pop(0))
        output = laptop.run(" ".join(values.get(word, word) for word in command.split()))
        print(f"$ {command}\n{output}")
        listed = re.findall(r"^    (gary .*)", output.partition("Still missing:")[2], re.MULTILINE)
        for each in (each for each in listed if each not in pending):
            credential = re.search(r"'(gary key .*?)'", output)[1]
            pending.append(each.replace("CREDENTIAL", f"$(GARY_OPERATOR_KEY=colleague {credential})"))
    return done


def test_the_sites_return_after_all_hosts_are_destroyed(debian_12):
    require_btrfs()
    require_packages("pebble")
    system, package = prepared(debian_12), cached_package(debian_12)
    with contextlib.ExitStack() as stack:
        hosts, client = stack.enter_context(booted_hosts([system] * 3))
        laptop, directory = stack.enter_context(laptop_for(hosts, client)), stack.enter_context(workspace())
        first, internet = hosts[0], SimpleNamespace(number=CLIENT, machine=client)
        outside = SimpleNamespace(
            hosts=[internet], eventually=lambda check, timeout_s, why: first.eventually(check, why)
        )
        acme = stack.enter_context(acme_server(outside, internet, address(2), directory))
        repository, _ = stack.enter_context(s3_server(outside, directory))
        hook = stack.enter_context(webhook(address(CLIENT), partial(in_namespace, client.network)))
        (laptop.home / "backup.env").write_text(SECRET)
        (images := directory / "images").mkdir()

        laptop.run(f"gary setup --package {package} root@node-1 root@node-2 root@node-3 --yes")
        load_nginx([with_docker(first, images)], images)
        for name in SITES:
            deploy_and_back_up(laptop, name, repository)

        for host in hosts:
            host.power_off()
        setup = hint(laptop.run("gary ps", exit_code=3), "gary setup")
        in_parallel(lambda host: host.reinstall(system, len(hosts), laptop.public_key), hosts)
        # Two hosts are reinstalled. The third has a new name, and nothing answers at its old one.
        laptop.configure_ssh({"node-1": address(1), "node-2": address(2), "node-3": address(9), "new": address(3)})
        setup = setup.replace("HOST...", f"--package {package} root@node-1 root@node-2 root@new")
        laptop.run("\n".join(re.findall(r"run '(ssh-keygen .*?)';", laptop.run(setup, exit_code=3))))
        started = time.monotonic()
        assert "add --new-cluster" in laptop.run(f"{setup} --yes", exit_code=1)
        print(f"setup has offered a new cluster after {time.monotonic() - started:.0f} s")
        print(output := laptop.run(f"{setup} --yes --new-cluster"))

        load_nginx([with_docker(first, images)], images)
        build_traefik(with_docker(first, images), acme, images / "traefik")  # This replaces Docker Hub.
        url = f"http://{address(CLIENT)}:{hook.port}/"
        values = {"APP": "shop", "ADDRESS": repository, "FILE": "backup.env", "URL": url}
        assert follow(laptop, hint(output, "gary restore"), values).count("gary https") == 1

        def has_data(host, name):
            connect = partial(Browser, internet, address(host.number), f"{name}.example.com", acme.root)
            with contextlib.suppress(OSError), contextlib.closing(connect()) as browser:
                return browser.get().startswith(f"saved {name} ")

        for name in SITES:
            for host in hosts:
                host.eventually(partial(has_data, host, name), f"{name} has its data and a certificate")
            assert laptop.gary(f"status {name}")["backup"]["next_at"]
        laptop.run("gary notify test")
        assert laptop.gary("backup shop")["id"] == laptop.gary("restore shop --dry-run")["id"]
