"""Tests the engine client over TCP and ssh against a fake Docker with the containerd image store.

The fake follows Docker's ``daemon/containerd``.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import traceback
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from gary.docker_client.api_versions import NEWEST_TESTED, negotiate
from gary.docker_client.client import EngineError
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.errors import RegistryFailure, RegistryTrouble
from gary.spec import Origin, Pin, Variant
from gary.transfer.base import Image, RegistryCredentials
from gary.transfer.images.engine import Engine
from gary.transfer.images.image_identity import own_name
from tests.engines.engines import configuration_of, digest_of, tar_of
from tests.engines.other_engines import layers_saying, oci_layout

LAYERS = {"amd64": layers_saying("here"), "arm64": layers_saying("there")}
VARIANTS = tuple(Variant(f"linux/{key}", digest_of(configuration_of(LAYERS[key], key)), 7) for key in LAYERS)
ID = json.loads(oci_layout("web:1", LAYERS)["index.json"])["manifests"][0]["digest"]
IMAGE = Image("web:1", Pin(Origin.LOCAL, VARIANTS), "linux/arm64")
INSPECTED = {
    "Id": ID,
    "Descriptor": {"digest": ID},
    "RepoDigests": [f"web@{ID}"],
    "Os": "linux",
    "Architecture": "amd64",
    "Size": 7,
    "RootFS": {"Layers": [digest_of(LAYERS["amd64"][0])]},
}
SAVE = f"/images/{ID}/get"
API = f"/v{NEWEST_TESTED}"


@dataclass
class FakeDocker:
    """A fake Docker. ``answers`` has the responses by path; one with a ``message`` key is an error.

    ``api`` is the only API version that it accepts.
    """

    answers: dict[str, object]
    requests: list[str] = field(default_factory=list)
    url: str = ""
    api: str = API
    reads_bodies: bool = True


@pytest.fixture
def docker() -> Iterator[FakeDocker]:
    docker = FakeDocker(
        {
            "/version": {"ApiVersion": "1.52", "MinAPIVersion": "1.44"},
            "/info": {"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]},
            "/images/json": [{"Id": ID}],
            "/images/web:1/json": INSPECTED,
            f"/images/{ID}/json": INSPECTED,
            SAVE: tar_of(oci_layout("web:1", LAYERS)),
        }
    )

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            docker.requests.append(f"{self.command} {self.path}")
            is_reading = docker.reads_bodies and "Transfer-Encoding" in self.headers
            while is_reading:
                is_reading = len(self.rfile.read(int(self.rfile.readline(), 16) + 2)) > 2
            prefix = "" if self.path == "/version" else docker.api
            answer = docker.answers.get(self.path.removeprefix(prefix).partition("?")[0])
            body = answer if isinstance(answer, bytes) else json.dumps(answer or {"message": "none"}).encode()
            status = 404 if answer is None else 500 if body.startswith(b'{"message') else 200
            status = status if self.path.startswith(prefix) else 400
            head = b"HTTP/1.0 %d -\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
            self.wfile.write(head % (status, len(body)) + body)

        do_POST = do_DELETE = do_GET  # noqa: N815 - http.server requires these names

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        docker.url = f"tcp://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield docker
        server.shutdown()


def test_a_built_image_is_local_and_known_by_its_configurations_after_one_export(docker: FakeDocker) -> None:
    engine = Engine(docker.url)
    assert engine.look("web:1") == IMAGE.pin
    assert engine.has(IMAGE)
    assert not engine.has(Image("web:1", Pin(Origin.LOCAL, (Variant("linux/amd64", digest_of(b"")),)), "linux/amd64"))
    assert docker.requests.count(f"GET {API}{SAVE}") == 1
    assert engine.layers(IMAGE) == (digest_of(LAYERS["arm64"][0]),)
    assert engine.present_layers([digest_of(LAYERS["amd64"][0])]) == 0


def test_the_engine_gets_each_question_once_while_the_answers_are_remembered(docker: FakeDocker) -> None:
    engine = Engine(docker.url)
    engine.look("web:1")

    def ask() -> list[str]:
        docker.requests.clear()
        assert engine.has(IMAGE)
        assert engine.id_of(IMAGE)
        engine.present_layers([digest_of(LAYERS["amd64"][0])])
        return list(docker.requests)

    ask()
    with engine.remembering():
        first, second = ask(), ask()
    assert (len(first), second) == (len(set(first)), [])
    assert len(ask()) > len(first)


def test_a_pulled_image_has_its_registrys_digest(docker: FakeDocker) -> None:
    docker.answers[SAVE] = tar_of(oci_layout("web:1", LAYERS, source="docker.io"))
    assert Engine(docker.url).look("web:1") == Pin(Origin.PRIVATE, VARIANTS, ID)
    public = Image("web:1", Pin(Origin.PUBLIC, (Variant("linux/amd64"),), ID), "linux/amd64")
    assert Engine(docker.url).id_of(public) == VARIANTS[0].id


def test_an_image_that_was_pulled_under_another_name_is_local(docker: FakeDocker) -> None:
    """Otherwise a deploy would ask for ``web:1`` at Docker Hub, and run what is there."""
    docker.answers[SAVE] = tar_of(oci_layout("web:1", LAYERS, source="registry.example"))
    assert Engine(docker.url).look("web:1") == IMAGE.pin


def test_an_archive_of_another_image_is_refused(docker: FakeDocker) -> None:
    docker.answers[SAVE] = tar_of(oci_layout("web:1", {"amd64": layers_saying("other")}))
    with pytest.raises(EngineError, match="exported a different image"):
        Engine(docker.url).look("web:1")


@pytest.mark.parametrize(
    ("oldest", "newest", "spoken"),
    [("1.12", "1.41", "1.41"), (None, "1.9", "1.9"), ("1.44", "1.52", NEWEST_TESTED), ("1.100", "1.120", "1.100")],
)
def test_the_api_is_the_newest_tested_one_that_the_engine_speaks(oldest: str | None, newest: str, spoken: str) -> None:
    assert negotiate({"ApiVersion": newest, "MinAPIVersion": oldest}) == spoken


def test_an_image_is_still_found_after_an_upgrade_that_drops_the_api_in_use(docker: FakeDocker) -> None:
    engine, upgraded = Engine(docker.url), docker.answers["/version"]
    docker.answers["/version"], docker.api = {"ApiVersion": "1.41"}, "/v1.41"
    assert engine.has(IMAGE)
    docker.answers["/version"], docker.api = upgraded, API
    assert engine.inspect("web:1") == INSPECTED


def test_an_image_that_has_lost_its_name_is_found_by_its_size_or_from_memory(docker: FakeDocker) -> None:
    engine = Engine(docker.url)
    del docker.answers["/images/web:1/json"]
    assert engine.has(IMAGE)
    docker.answers[f"/images/{ID}/json"] = {**INSPECTED, "Size": 20}
    assert engine.has(IMAGE)


def test_an_image_that_could_not_be_unpacked_is_removed(docker: FakeDocker) -> None:
    docker.answers["/images/load"] = {"stream": "Error unpacking image web: no space left on device\n"}
    docker.answers[f"/images/{own_name(IMAGE)}"] = [{"Deleted": ID}]
    with pytest.raises(EngineError, match="no space left"):
        Engine(docker.url).load(IMAGE, configuration_of(LAYERS["arm64"], "arm64"), lambda _: (1, [b"x"]))
    assert docker.requests[-1] == f"DELETE {API}/images/{own_name(IMAGE)}"


def test_the_error_of_an_engine_that_stops_reading_is_reported(docker: FakeDocker) -> None:
    docker.answers["/images/load"], docker.reads_bodies = {"message": "no space left on device"}, False
    layer = (32 << 20, [bytes(1 << 20)] * 32)
    with pytest.raises(EngineError, match="no space left"):
        Engine(docker.url).load(IMAGE, configuration_of(LAYERS["arm64"], "arm64"), lambda _: layer)


async def test_a_password_echoed_by_a_registry_is_in_no_error(docker: FakeDocker) -> None:
    password = "canary"
    refusal = {"message": f"unauthorized: {password} is wrong"}
    docker.answers |= {"/distribution/shop:1/json": refusal, "/images/create": refusal}
    runtime, login = (
        DockerRuntime(docker.url, registry_s_max=100),
        RegistryCredentials({"username": "me", "password": password}),
    )
    image = Image("shop:1", Pin(Origin.PRIVATE, (), ID), "linux/amd64")
    for request in (runtime.ask_registry(image.name, login), runtime.pull(image, login)):
        with pytest.raises(RegistryFailure) as raised:
            await request
        assert RegistryTrouble.of(str(raised.value)) is RegistryTrouble.LOGIN_REFUSED
        assert password not in "".join([*traceback.format_exception(raised.value), *docker.requests])
    await runtime.close()


def test_an_engine_behind_ssh_is_dialled_as_docker_does_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ssh = tmp_path / "ssh"
    ssh.write_text(
        f"#!{sys.executable}\nimport json, sys\nsys.stdin.readline()\n"
        "print('HTTP/1.0 200 OK\\n\\n' + json.dumps({'ApiVersion': '1.41', 'said': ' '.join(sys.argv)}))"
    )
    ssh.chmod(0o755)
    monkeypatch.setenv("PATH", os.fspath(tmp_path))
    inspected = Engine("ssh://me@engine.invalid:2222").inspect("web")
    assert inspected is not None
    assert inspected["said"].endswith("-l me -p 2222 -- engine.invalid docker system dial-stdio")


def test_a_missing_engine_is_an_error(tmp_path: Path) -> None:
    for url in (f"unix://{tmp_path}/none", "nonsense"):
        with pytest.raises(EngineError):
            Engine(url).look("web")
