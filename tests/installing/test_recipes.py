"""A journey through ``docs/operating/recipes.md``, with the page's own files and commands.

The laptop is also the home's router. The public host has no route to the home's network, and sees only the router.
The hosts reach no public registry, so the images are made of Debian's packages, and the workflow does not install Gary.
The setup gets a package, because other tests show that hosts can build one.
"""

import contextlib
import json
import re
import shlex
import tarfile
from dataclasses import dataclass

import pytest
import yaml

from tests.engines.debian_packages import suite
from tests.engines.engines import image_archive
from tests.engines.namespaces import address, run, workspace
from tests.engines.outside import collector
from tests.engines.registries import Registry
from tests.engines.releases import REPOSITORY
from tests.engines.requirement import actionlint
from tests.gary.network.guest import DEBIAN_13
from tests.installing.booted_hosts import CLIENT, BootedHost, booted_hosts
from tests.installing.debian import cached_package, prepared, write_files
from tests.installing.laptop import Laptop, laptop_for

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.timeout(2400)]

ROUTER, HOME, PUBLIC = "192.168.9.1", "192.168.9.2", address(1)
NAT = f"""
ip address add {ROUTER}/24 dev eth0
sysctl net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
nft 'add table ip router; add chain ip router out {{ type nat hook postrouting priority 100; }}'
nft add rule ip router out ip saddr {HOME} masquerade random
"""
NGINX = "daemon off; user root; pid /tmp/pid; events {} http { access_log /dev/stdout; server { root %s; } }"
REGISTRY = f"{address(CLIENT)}:5000"
PLACEHOLDERS = {
    "image: nginx": f"image: {REGISTRY}/nginx",
    "203.0.113.10": PUBLIC,
    "logs.example.com": address(CLIENT),
    "https://git.example.com/shop.git": "/srv/origin",
}


def blocks(page, language):
    text = (REPOSITORY / "docs/operating" / page).read_text()
    for placeholder, value in PLACEHOLDERS.items():
        text = text.replace(placeholder, value)
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", text)


FILES = dict(block[2:].split("\n", 1) for block in blocks("recipes.md", "(?:yaml|ini|text)") if block.startswith("# "))
CONNECTING, SETTING_UP, PULLING = blocks("recipes.md", "sh")
WORKFLOW = ".github/workflows/deploy.yaml"


@dataclass(frozen=True)
class Scene:
    vps: BootedHost
    home: BootedHost
    laptop: Laptop

    def page(self, path=""):
        return self.laptop.run(f"curl --silent --max-time 5 http://{PUBLIC}/{path} || true")

    def wait_for_page(self, text):
        self.home.eventually(lambda: self.page() == text, f"the site says {text}", 150.0)

    def generation(self):
        return self.laptop.gary("status shop")["generation"]


def publish_nginx(hosts):
    """Push an image that serves the same directory as the official one."""
    for host in hosts:
        write_files(host.root, {"etc/docker/daemon.json": json.dumps({"insecure-registries": [REGISTRY]})})
        host.run("systemctl restart docker")
    (host.root / "root/nginx.tar").write_bytes(image_archive("nginx"))
    start = f"mkdir -p /var/lib/nginx /var/log/nginx; echo '{NGINX % '/usr/share/nginx/html'}' > /nginx.conf"
    change = shlex.quote(f"CMD {json.dumps(['sh', '-c', f'{start}; exec /usr/sbin/nginx -c /nginx.conf'])}")
    host.run(f"docker import --change {change} nginx.tar {REGISTRY}/nginx; docker push {REGISTRY}/nginx")


@pytest.fixture(scope="module")
def scene(debian_12):
    with (
        booted_hosts([prepared(debian_12)] * 2) as (hosts, client),
        laptop_for(hosts, client) as laptop,
        contextlib.ExitStack() as stopping,
    ):
        vps, home = hosts
        client.run(["sh", "-ec", NAT])
        home.run(f"ip address flush dev eth0; ip address add {HOME}/24 dev eth0; ip route add default via {ROUTER}")
        (registry := Registry(client, laptop.home, address(CLIENT), 5000, "")).start()
        stopping.callback(registry.stop)
        publish_nginx(hosts)
        laptop.configure_ssh({"vps": PUBLIC, "home": HOME})
        print(laptop.run(CONNECTING))
        print(laptop.run(SETTING_UP.replace("--yes", f"--yes --package {cached_package(debian_12)}")))
        write_files(laptop.home, {"compose.yaml": FILES["compose.yaml"], "site/index.html": "first"})
        print(laptop.run("gary deploy"))
        yield Scene(vps, home, laptop)


def test_a_site_at_home_answers_at_the_public_host(scene):
    scene.wait_for_page("first")
    assert (scene.vps.run("docker ps --quiet"), len(scene.home.run("docker ps --quiet").split())) == ("", 1)
    assert f"{address(CLIENT)}:" in scene.vps.run("wg show vpn endpoints")
    assert "network_port = 51821" in scene.vps.run("cat /etc/gary/gary.toml")
    zones = {node["name"]: node["labels"]["zone"] for node in scene.laptop.gary("nodes")["nodes"]}
    assert zones == {scene.vps.name: "public", scene.home.name: "home"}


@pytest.fixture(scope="module")
def ci_key(scene):
    """Follow ``ci.md`` on both hosts."""
    (account,), (limits,) = blocks("ci.md", "console"), blocks("ci.md", "text")
    for host in (scene.vps, scene.home):
        write_files(host.root, {"etc/ssh/sshd_config.d/gary-ci.conf": limits})
        host.run(f"{account.removeprefix('# ')}systemctl reload ssh")
        host.run("install -D --owner ci --mode 600 .ssh/authorized_keys /home/ci/.ssh/authorized_keys")
    scene.laptop.run(blocks("ci.md", "sh")[0])
    return (scene.laptop.home / "ci.key").read_text().strip()


def test_the_workflow_passes_actionlint(tmp_path):
    write_files(tmp_path, {WORKFLOW: FILES[WORKFLOW]})
    program = actionlint()
    run([str(program), f"-shellcheck={program.with_name('shellcheck')}", str(tmp_path / WORKFLOW)])


def test_the_workflow_deploys_from_a_new_account(scene, ci_key):
    step = yaml.safe_load(FILES[WORKFLOW])["jobs"]["deploy"]["steps"][-1]
    settings = {
        "vars.GARY_HOST": f"ssh://ci@{PUBLIC}",
        "vars.KNOWN_HOSTS": scene.home.run(f"ssh-keyscan {PUBLIC} 2> /dev/null"),
        "secrets.SSH_KEY": (scene.laptop.home / "key").read_text().strip(),
        "secrets.OPERATOR_KEY": ci_key,
    }
    variables = [f"{name}={settings[value.strip('${} ')]}" for name, value in step["env"].items()]
    checkout = {"compose.yaml": FILES["compose.yaml"], "site/index.html": "pushed"}
    scene.home.run("useradd --create-home --home-dir /srv/runner runner")
    write_files(scene.home.root / "srv/runner/work", checkout)
    job = ["env", "--chdir=/srv/runner/work", "RUNNER_TEMP=/srv/runner", *variables, "bash", "-ec", step["run"]]
    print(scene.home.run(shlex.join(["runuser", "--user", "runner", "--", *job])))
    scene.wait_for_page("pushed")


def test_a_timer_deploys_each_commit_once(scene, ci_key):
    host = scene.home

    def commit(text):
        write_files(host.root / "srv/origin", {"compose.yaml": FILES["compose.yaml"], "site/index.html": text})
        git = "runuser --user ci -- git -c user.name=test -c user.email=test@example.com"
        host.run(f"cd /srv/origin; chown -R ci .; {git} init -b main; {git} add .; {git} commit -m {text}")

    commit("cloned")
    write_files(host.root, {name[1:]: text for name, text in FILES.items() if name.startswith("/etc/systemd/")})
    host.write("ci.key", ci_key)
    host.run(PULLING)
    commit("pulled")
    scene.wait_for_page("pulled")
    host.run("systemctl start deploy-shop")  # It waits for the timer's run.
    scene.laptop.run("gary rollback shop")
    generation = scene.generation()
    host.run("systemctl start deploy-shop; systemctl stop deploy-shop.timer")
    assert (scene.generation(), scene.page() == "pulled") == (generation, False)


def load_shipper(host, dockerfile):
    """Make the image ``shipper`` of the packages that ``dockerfile`` installs."""
    assert dockerfile.startswith("FROM debian:13-")
    with workspace() as root, suite(DEBIAN_13) as debian:
        debian.unpack(root, "base-files", *debian.with_dependencies(*dockerfile.rpartition("recommends")[2].split()))
        with tarfile.open(host.root / "root/shipper.tar", "w") as archive:
            archive.add(root, ".")
    host.run("docker import shipper.tar shipper")


def test_the_shipper_sends_labelled_lines_and_those_of_an_outage(scene):
    laptop, shop, logs = scene.laptop, *(yaml.safe_load(FILES[name]) for name in ("compose.yaml", "logs/compose.yaml"))
    shop["services"]["web"] |= yaml.safe_load(FILES["in the application's file"])["services"]["web"]
    shipper = logs["services"]["shipper"]
    load_shipper(scene.vps, shipper.pop("build")["dockerfile_inline"])
    shipper["image"] = "shipper"
    files = {"compose.yaml": yaml.safe_dump(shop), "logs/compose.yaml": yaml.safe_dump(logs)}
    write_files(laptop.home, {**files, "logs/rsyslog.conf": FILES["logs/rsyslog.conf"]})
    print(laptop.run("gary deploy; gary deploy logs/compose.yaml"))
    assert [row["healthy"] for row in laptop.gary("ps")["deployments"] if row["name"] == "logs"] == [2]
    scene.wait_for_page("first")
    scene.page("before-the-server")
    laptop.run("gary restart logs")
    with collector(laptop.machine.network, 514, keeps_reading=True) as lines:
        scene.page("while-it-is-up")
        for path in ("before-the-server", "while-it-is-up"):
            line = rf"<14>1 [-0-9]+T[0-9:.]{{8,15}}Z {scene.home.name} shop web/1 stdout - .*GET /{path} "
            scene.home.eventually(lambda line=line: re.search(line, "\n".join(lines)), f"the line for /{path} arrives")
