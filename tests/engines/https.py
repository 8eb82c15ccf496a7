"""An ACME server, an HTTPS client and an nginx image for the tests of reverse proxies."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import shutil
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import address, run
from tests.engines.requirement import proxy_tools

GUIDE = Path(__file__).parents[2] / "docs/operating/https.md"
_HAPROXY = "haproxy:3.2-alpine"
_NGINX = r"""
mkdir -p /var/lib/nginx /var/log/nginx /etc/nginx/conf.d
[ -e /etc/nginx/conf.d/default.conf ] ||
    echo "server {
        listen 80;
        location / { return 200 '# $SAYS $(hostname)\nup_and_running 1\n'; }
        location /client { return 200 '\$http_x_real_ip \$http_x_forwarded_for'; }
        location /upload { root /tmp; dav_methods PUT; client_max_body_size 0; }
    }" > /etc/nginx/conf.d/default.conf
echo 'user nobody; pid /tmp/pid; events {} http { include conf.d/*.conf; }' > /etc/nginx/nginx.conf
exec /usr/sbin/nginx -g 'daemon off;'
"""


def guide_files() -> dict[str, Any]:
    """Return the Compose files of the guide, by application name. ``blog`` is ``cart`` without sticky sessions."""
    blocks = re.findall(r"```yaml\n(name: .*?)```", GUIDE.read_text(), re.DOTALL)
    blocks += [re.sub(r".*sticky.*\n", "", each.replace("cart", "blog")) for each in blocks if "name: cart" in each]
    return {file["name"]: file for file in map(yaml.safe_load, blocks)}


def load_nginx(hosts: list[Host], directory: Path) -> None:
    """Make an image ``nginx`` that, like the official one, exposes port 80 and stops gracefully.

    Unless it gets a configuration, it answers with a metric and the comment ``# $SAYS HOSTNAME``. ``/client``
    shows what the proxy says about the client, and ``/upload`` stores a file. The image also serves as HAProxy's.
    """
    (directory / "nginx.tar").write_bytes(image_archive("nginx", "haproxy"))
    changes = ("EXPOSE 80", "STOPSIGNAL SIGQUIT", f"CMD {json.dumps(['sh', '-c', _NGINX])}")
    hosts[0].docker("import", str(directory / "nginx.tar"), "nginx")  # Docker 20.10 cannot import with STOPSIGNAL.
    hosts[0].docker("build", "--tag", "nginx", "-", stdin="\n".join(("FROM nginx", *changes)))
    hosts[0].docker("build", "--tag", _HAPROXY, "-", stdin="FROM nginx\nUSER nobody")
    if hosts[1:]:
        hosts[0].docker("save", "--output", str(directory / "nginx.tar"), "nginx", _HAPROXY)
    in_parallel(lambda host: host.docker("load", "--input", str(directory / "nginx.tar")), hosts[1:])


def connect(client: Host, host: str, port: int, timeout_s: float) -> socket.socket:
    with ThreadPoolExecutor(1, initializer=client.machine.enter_network) as thread:
        return thread.submit(socket.create_connection, (host, port), timeout_s).result()


class Browser:
    """One keep-alive connection from ``client`` to the site ``name`` at ``ip``. It trusts only ``root``.

    It sends back the last cookie that it got. It sends ``prefix`` before the handshake.
    """

    def __init__(
        self, client: Host, ip: str, name: str, root: str, timeout_s: float = 10.0, prefix: bytes = b""
    ) -> None:
        self._connection = http.client.HTTPConnection(name)
        with connect(client, ip, 443, timeout_s) as plain:
            plain.sendall(prefix)
            sock = self._connection.sock = ssl.create_default_context(cadata=root).wrap_socket(
                plain, server_hostname=name
            )
        self._connection.auto_open = False
        self.certificate = sock.getpeercert(binary_form=True)
        self._headers: dict[str, str] = {}

    def get(self, path="/", headers=()) -> str:
        """Return the first line of the page, or the status if it is not 200."""
        self._connection.request("GET", path, headers=self._headers | dict(headers))
        response = self._connection.getresponse()
        if cookie := response.getheader("Set-Cookie"):
            self._headers["Cookie"] = cookie.partition(";")[0]
        body = response.read().decode()
        return body.partition("\n")[0].removeprefix("# ") if response.status == 200 else str(response.status)

    def upload_for(self, seconds):
        """Upload a kilobyte a second, and return whether the server has stored exactly that."""
        parts = [f"{second:1000}".encode() for second in range(seconds)]
        self._connection.request("PUT", "/upload", (time.sleep(1) or part for part in parts))
        self._connection.getresponse().read()
        return self.get("/upload") == b"".join(parts).decode()

    def close(self) -> None:
        self._connection.close()


def seen_as(client, ip, name, root):
    """Return the addresses that the site gets for ``client``, which claims another one in every way that it can."""
    forged = "192.168.1.2"
    binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + socket.inet_aton(forged) * 2 + b"\1\1\1\1"
    for prefix in (f"PROXY TCP4 {forged} {forged} 1 443\r\n".encode(), binary):
        with pytest.raises((ssl.SSLError, ConnectionError)):
            Browser(client, ip, name, root, prefix=prefix).close()
    with contextlib.closing(Browser(client, ip, name, root)) as browser:
        return set(browser.get("/client", {"X-Forwarded-For": forged, "X-Real-IP": forged}).split())


@dataclass(frozen=True)
class Acme:
    """``certificate``: the file with the server's own certificate. ``root``: the CA of those that it issues."""

    url: str
    certificate: Path
    root: str
    log: Path


@contextlib.contextmanager
def acme_server(hosts: Cluster, host: Host, ip: str, directory: Path, name_server: str = "") -> Iterator[Acme]:
    """Run Pebble on ``host``. Without a ``name_server``, it resolves every name to ``ip``."""
    own, certificate, key, log = (
        address(host.number),
        directory / "pebble.pem",
        directory / "key.pem",
        directory / "log",
    )
    names = ("-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{own}")
    new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", str(key))
    run(["openssl", "req", "-x509", *new_key, *names, "-out", str(certificate)])
    settings = {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443}
    settings |= {"certificate": str(certificate), "privateKey": str(key)}
    (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
    dns = ["pebble-challtestsrv", "-defaultIPv4", ip, "-defaultIPv6=", "-http01=", "-https01="]
    pebble = ["pebble", "-config", str(directory / "pebble.json"), "-dnsserver", name_server or "127.0.0.1:8053"]
    root = ["sh", "-c", f"curl -s --noproxy '*' --cacert {certificate} https://{own}:15000/roots/0 || true"]
    with contextlib.ExitStack() as stack:
        output = stack.enter_context(log.open("wb"))
        for command in (pebble,) if name_server else (dns, pebble):
            process = host.machine.spawn(command, output, {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"})
            stack.callback(process.wait, 10)
            stack.callback(process.send, signal.SIGKILL)
        hosts.eventually(lambda: host.machine.run(root), 30, "Pebble has started")
        yield Acme(f"https://{own}:14000/dir", certificate, host.machine.run(root), log)


def build_traefik(host, acme, directory):
    """Make an image with the official one's name. It uses Pebble, and retries after two seconds."""
    directory.mkdir()
    shutil.copy(proxy_tools() / "traefik", directory / "real-traefik")
    shutil.copy(acme.certificate, directory / "pebble.pem")
    server = f"--certificatesresolvers.letsencrypt.acme.caserver={acme.url}"
    (directory / "traefik").write_text(f'#!/bin/sh\nexec real-traefik "$@" {server}\n')
    (directory / "traefik").chmod(0o755)
    variables = "PATH=/opt:/bin LEGO_CA_CERTIFICATES=/opt/pebble.pem RETRY_S=2"
    lines = ("FROM nginx", "COPY . /opt/", f"ENV {variables}", "STOPSIGNAL TERM")
    (directory / "Dockerfile").write_text("\n".join(lines))
    host.docker("build", "--tag", "traefik:v3.7", str(directory))


def site(name, *domains):
    web = {"image": "nginx", "environment": {"SAYS": name}, "x-gary": {"domain": domains}}
    return {"name": name, "services": {"web": web}}
