"""What lies around a Compose file: the engine's and the client's settings, and small projects that notice them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from tests.engines.applications import UNWATCHED
from tests.engines.engines import IMAGE
from tests.engines.namespaces import address
from tests.engines.networked import TUNNEL_PORT

OUTSIDE = 4
"""The number of the host that is the company's DNS server and the internet."""
FIXED = "fd00:5::53"


def ipv6(number: int) -> str:
    return f"fd77::{number}"


@dataclass(frozen=True)
class Settings:
    engine: dict[str, object]
    client: dict[str, object] = field(default_factory=dict)


_NAT = {"ip6tables": True, "experimental": True}
"""The default since Docker 27."""
SETTINGS = {
    "company": Settings(
        _NAT
        | {"dns": [address(OUTSIDE)], "dns-search": ["example"], "dns-opts": ["timeout:3"], "init": True}
        | {"default-ulimits": {"nofile": {"Name": "nofile", "Soft": 777, "Hard": 888}}, "default-shm-size": "32M"}
        | {"log-driver": "local", "log-opts": {"max-size": "3m"}, "no-new-privileges": True}
        | {"default-network-opts": {"bridge": {"com.docker.network.driver.mtu": "1300"}}},
        {"proxies": {"default": {"httpProxy": "http://proxy.example:3128", "noProxy": "web,.example"}}},
    ),
    "plain": Settings(_NAT),
    "IPv6 everywhere": Settings(
        _NAT | {"default-network-opts": {"bridge": {"com.docker.network.enable_ipv6": "true"}}}
    ),
}

_SERVE = """
mkdir -p /tmp/www/cgi-bin; cd /tmp/www; : > /dev/shm/of-web
printf '#!/bin/sh\\necho; echo from $$REMOTE_ADDR\\n' > cgi-bin/peer; chmod +x cgi-bin/peer; echo hello > index.html
for range in $$TRUSTED; do echo "A:$$range"; echo "D:*"; done > httpd.conf
exec httpd -f -c /tmp/www/httpd.conf
"""
FACTS = f"""
get() {{ printf 'GET / HTTP/1.0\\r\\n\\r\\n' | timeout 2 nc "$1" 80 2> /dev/null | tail -n 1; }}
for target in web wiki {ipv6(OUTSIDE)} $CALLS; do echo "call $target: $(get $target)" & done; wait
env | grep -i _proxy=
echo "open files: $(ulimit -n)"
echo "shared memory: $(df /dev/shm | awk 'END {{ print $2 }}') $(ls /dev/shm)"
echo "servers: $(pidof httpd | wc -w | tr 1-9 1)"
echo "first process: $(cat /proc/1/comm)"
echo "small packets: $(($(cat /sys/class/net/eth0/mtu) <= 1300))"
grep NoNewPrivs /proc/self/status
grep -o 'timeout:[0-9]*' /etc/resolv.conf
true
"""
"""A script that prints what a container sees."""


def program(*command: str, **keys: Any) -> dict[str, Any]:
    deploy = {"update_config": dict(UNWATCHED)}
    return {"image": IMAGE, "command": list(command), "stop_signal": "SIGKILL", "deploy": deploy, **keys}


def web(**keys: Any) -> dict[str, Any]:
    return program("sh", "-c", _SERVE, **keys)


@dataclass(frozen=True)
class Case:
    """A project with a server and a client. If Gary says ``refusal``, ``fix`` has the new keys of ``web``."""

    name: str
    web: dict[str, Any] = field(default_factory=dict)
    client: dict[str, Any] = field(default_factory=dict)
    network: dict[str, Any] = field(default_factory=dict)
    refusal: str = ""
    fix: dict[str, Any] = field(default_factory=dict)

    def file(self, port: int, *, is_fixed: bool = False) -> dict[str, Any]:
        server = web(**self.web | (self.fix if is_fixed else {}))
        server["ports"] = [f"{port}:80", *server.get("ports", ())]
        services = {"web": server, "client": program("sleep", "9999", **self.client)}
        return {"name": self.name, "services": services, "networks": {"default": self.network}}


CASES = [
    Case("settings"),
    Case("ipv6", network={"enable_ipv6": True}),
    Case("namespaces", {"ipc": "shareable"}, {"pid": "service:web", "ipc": "service:web"}),
    Case(
        "fixed-ipv6",
        {"networks": {"default": {"ipv6_address": FIXED}}},
        {"environment": {"CALLS": FIXED}},
        {"enable_ipv6": True, "ipam": {"config": [{"subnet": "fd00:5::/64"}]}},
    ),
    Case("shared-ipv6", network={"name": "common", "enable_ipv6": True}),
    Case(
        "trusted-range",
        {"environment": {"TRUSTED": "172.16.0.0/12"}},
        network={"enable_ipv6": False},  # Otherwise Compose's client may come from an IPv6 address.
        refusal="names Docker's IP range",
        fix={"environment": {"TRUSTED": "172.16.0.0/12 10.128.0.0/9"}},
    ),
    Case("vpn", {"ports": [f"{TUNNEL_PORT}:80/udp"]}, refusal="Gary's tunnel", fix={"ports": ["51999:80/udp"]}),
]


@dataclass(frozen=True)
class Health:
    """The keys of ``web`` and the Compose command that bring a project into ``state``, as ``docker ps`` words it."""

    state: str
    keys: dict[str, Any] = field(default_factory=dict)
    command: str = ""
    refusal: str = ""


def _check(test: str) -> dict[str, Any]:
    return {"healthcheck": {"test": ["CMD", test], "interval": "1s", "retries": 1}}


HEALTHS = {
    "unhealthy": Health("(unhealthy)", _check("false"), refusal="fails its health check"),
    "healthy": Health("(healthy)", _check("true")),
    "crashing": Health("Restarting", {"entrypoint": "false", "restart": "always"}, refusal="keeps crashing"),
    "stopped": Health("Exited", command="stop"),
    "paused": Health("(Paused)", command="pause"),
}
