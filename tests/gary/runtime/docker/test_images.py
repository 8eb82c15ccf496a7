"""Tests on real Docker and Podman that an image keeps its identity, and that Gary changes only its own tags."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from gary.cli.images.docker import Docker
from gary.docker_client.client import EngineError
from gary.runtime.base import Labels, StartRequest
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.errors import ImageMissing, RegistryFailure, RegistryTrouble
from gary.runtime.images import ImageHolder, ImageRuntime
from gary.spec import Origin, Pin, PullPolicy, Service, Variant
from gary.transfer.base import Image, RegistryCredentials
from gary.transfer.images import archives
from gary.transfer.images.engine import Engine as Client
from gary.transfer.images.image_identity import own_name
from tests.engines.dockers import CLASSIC, CURRENT, INSTALLED, also_on, buildx
from tests.engines.engines import ARCHITECTURE, Engine, configuration_of, digest_of, single_engine
from tests.engines.other_engines import Podman, layers_saying
from tests.engines.registries import PASSWORD, Registry, registry

pytestmark = pytest.mark.engine
in_every_store = also_on(CLASSIC, INSTALLED, fixture="engine")

PLATFORM = f"linux/{ARCHITECTURE}"
LISTED = {ARCHITECTURE: layers_saying("listed", "here"), "s390x": layers_saying("listed", "there")}


@pytest.fixture
def listed(engine: Engine) -> Iterator[str]:
    """The name of a public image for two platforms."""
    with registry(engine.machine, 1) as public:
        yield public.publish(LISTED, "listed:1")


@pytest.fixture
def private(engine: Engine) -> Iterator[Registry]:
    with registry(engine.machine, 1, password=PASSWORD, port=5001) as private:
        yield private


@pytest.fixture
async def runtime(either: Engine) -> AsyncIterator[DockerRuntime]:
    runtime = DockerRuntime(either.url, registry_s_max=100)
    assert isinstance(runtime, ImageRuntime)
    yield runtime
    await runtime.keep_images([])
    await runtime.close()


def local(name: str, layers: Sequence[bytes]) -> Image:
    return Image(name, Pin(Origin.LOCAL, (Variant(PLATFORM, digest_of(configuration_of(layers))),)), PLATFORM)


def opener(layers: Sequence[bytes]) -> archives.OpenLayer:
    return {digest_of(layer): (len(layer), [layer]) for layer in layers}.__getitem__


def load(engine: Engine, name: str, layers: Sequence[bytes]) -> Image:
    Client(engine.url).load(local(name, layers), configuration_of(layers), opener(layers))
    return local(name, layers)


def has_all(stream: archives.Readable, layers: Sequence[bytes], architecture: str = ARCHITECTURE) -> bool:
    found = {b"".join(file.chunks) for file in archives.read_files(stream)}
    return found >= {configuration_of(layers, architecture), *layers}


def request_for(image: Image) -> StartRequest:
    service = Service(
        "web", image=image.name, pin=image.pin, command=("true",), network_mode="none", pull_policy=PullPolicy.ALWAYS
    )
    return StartRequest("pinned", "shop", Labels("d", "web/1", "1", "f", "images"), service, "1")


@in_every_store
async def test_a_loaded_image_exports_unchanged_and_is_removed_when_unused(
    either: Engine, runtime: DockerRuntime
) -> None:
    before, layers = either.image_names(), layers_saying("twice", "once", "twice")
    image = load(either, "shop/web:1", layers)
    assert Client(either.url).layers(image) == tuple(map(digest_of, layers))
    with Client(either.url).export(image) as stream:
        assert has_all(stream, layers)
    await runtime.keep_images([replace(image, name="another")])
    assert await runtime.has_image(image)
    await runtime.keep_images([])
    assert not await runtime.has_image(image)
    assert either.image_names() == before


@in_every_store
async def test_layers_that_docker_has_are_skipped_if_their_parent_layers_match(
    either: Engine, runtime: DockerRuntime
) -> None:
    load(either, "web", layers_saying("base", "old", "top"))
    client, layers = Client(either.url), layers_saying("base", "new", "top")
    present = client.present_layers([digest_of(layer) for layer in layers])
    # This process cannot reach containerd's socket, so it cannot tell which blobs that store has.
    assert present == (0 if isinstance(either, Podman) or either.docker.has_containerd_store else 1)
    client.load(local("web", layers), configuration_of(layers), opener(layers[present:]), present)
    with client.export(local("web", layers)) as stream:
        assert has_all(stream, layers)


@in_every_store
def test_nothing_is_loaded_of_an_image_with_a_missing_or_damaged_layer(either: Engine) -> None:
    client, layers, (other,) = Client(either.url), layers_saying("good", "bad"), layers_saying("other")
    image = local("web", layers)
    with pytest.raises(KeyError):
        client.load(image, configuration_of(layers), opener(layers[:1]))
    with pytest.raises(EngineError):
        client.load(image, configuration_of(layers), lambda _: (len(other), [other]))
    assert not client.has(image)


@in_every_store
async def test_a_container_uses_the_pinned_image_whatever_the_local_tag_points_to(
    either: Engine, runtime: DockerRuntime
) -> None:
    users, deployed = layers_saying("users"), layers_saying("deployed")
    either.import_image(users[0], "mine:1")
    pin = await runtime.look_at_image("mine:1")
    assert pin is not None
    assert (pin.origin, pin.variants[0].id) == (Origin.LOCAL, digest_of(configuration_of(users)))
    with pytest.raises(ImageMissing, match="that was deployed"):
        await runtime.create(request_for(local("mine:1", deployed)))
    brought = load(either, "mine:1", deployed)
    for image, name in ((brought, own_name(brought)), (load(either, "mine:1", users), "mine:1")):
        container = await runtime.create(request_for(image))
        assert either.ask("GET", f"/containers/{container.id}/json")["Config"]["Image"].endswith(name)
        await runtime.keep_images([])
        assert await runtime.has_image(image)
        await runtime.stop(container.id, 0)
    await runtime.keep_images([])
    assert await runtime.look_at_image("mine:1") == pin


@in_every_store
async def test_a_held_image_outlives_its_tag_until_its_holder_releases_it(
    either: Engine, runtime: DockerRuntime
) -> None:
    assert isinstance(runtime, ImageHolder)
    holder, other, before = "0" * 8, "1" * 8, either.image_names()
    image, absent = local("held:1", layers_saying("held")), local("held:1", layers_saying("absent"))
    either.import_image(layers_saying("held")[0], "held:1")
    id = either.ask("GET", "/images/held:1/json")["Id"]
    assert [await runtime.hold_image(each, holder) for each in (image, absent)] == [id, ""]
    either.remove_tag("held:1")
    await runtime.keep_images([])
    await runtime.release_images([], other)
    await runtime.release_images([image], holder)
    with Client(either.url).export(image) as stream:
        assert has_all(stream, layers_saying("held"))
    await runtime.release_images([], holder)
    assert either.image_names() == before


async def test_deployments_that_check_one_image_together_share_the_lookup(
    either: Engine, runtime: DockerRuntime
) -> None:
    holder, image = "0" * 8, local("common:1", layers_saying("common"))
    either.import_image(layers_saying("common")[0], "common:1")
    with mock.patch.object(Client, "find", autospec=True, side_effect=Client.find) as find:
        ids = await asyncio.gather(*(runtime.hold_image(image, holder) for _ in range(10)))
    assert (set(ids), find.call_count) == ({either.ask("GET", "/images/common:1/json")["Id"]}, 1)
    await runtime.release_images([], holder)
    either.remove_tag("common:1")
    assert await runtime.hold_image(image, holder) == ""


@pytest.mark.soak
@in_every_store
def test_a_name_matches_neither_another_tag_nor_a_short_id_prefix(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    for key, value in {**engine.docker.environment, "DOCKER_HOST": engine.url}.items():
        monkeypatch.setenv(key, value)
    for latest, tagged in itertools.permutations(layers_saying("one", "two")):
        engine.import_image(latest, "tagged:latest")
        engine.import_image(tagged, "tagged:v1")
        docker = Docker()
        pin = docker.look("tagged")
        assert pin is not None
        assert [variant.id for variant in pin.variants] == [digest_of(configuration_of([latest]))]
        with docker.saved(pin.variants[0]) as stream:
            assert {latest, tagged} & {b"".join(file.chunks) for file in archives.read_files(stream)} == {latest}
    id = engine.ask("GET", "/images/tagged:latest/json")["Id"].removeprefix("sha256:")
    for look in (Docker().look, Client(engine.url).look):
        assert (look(id[:4]), look(id[:12])) == (None, pin)
    with mock.patch("subprocess.Popen", wraps=subprocess.Popen) as started:
        found = Docker().local_images(["tagged", "tagged:v1", "absent", id[:4]])
    assert found == {"tagged": pin, "tagged:v1": Docker().look("tagged:v1")}
    commands = [call.args[0][1] for call in started.call_args_list]
    assert (commands.count("system"), {"image", "info"} & set(commands)) == (1, set())
    for name in ("tagged:latest", "tagged:v1"):
        engine.remove_tag(name)


@pytest.mark.parametrize("by_hand", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["by gary", "by hand"])
@in_every_store
async def test_an_image_pulled_onto_loaded_layers_can_be_exported(
    engine: Engine, private: Registry, by_hand: bool
) -> None:
    """The containerd store does not download those layers, and then cannot export the image (moby#49473)."""
    async with contextlib.AsyncExitStack() as stack:
        runtime = DockerRuntime(engine.url, registry_s_max=100)
        stack.push_async_callback(runtime.close)
        before, login = engine.image_names(), RegistryCredentials(private.login)
        load(engine, "web:1", layers_saying("shared", "also shared", "1"))
        for version in ("2", "3"):
            layers = layers_saying("shared", "also shared", version)
            name = private.publish({ARCHITECTURE: layers}, f"web:{version}")
            if by_hand:
                private.pull(engine, name)
                pin = await runtime.look_at_image(name)
            else:
                pin = await runtime.pull(Image(name, await runtime.ask_registry(name, login), PLATFORM), login)
            assert pin is not None
            assert (pin.origin, pin.variants[0].id) == (Origin.PRIVATE, digest_of(configuration_of(layers)))
            image = Image(name, pin, PLATFORM)
            assert await runtime.hold_image(image, "0" * 8)
            await runtime.keep_images([image])  # This removes the image that provided the shared layers.
            await runtime.release_images([image], "0" * 8)
            with Client(engine.url).export(image) as stream:
                assert has_all(stream, layers)
            await runtime.stop((await runtime.create(request_for(image))).id, 0)
            if by_hand:
                engine.remove_tag(name)
        await runtime.keep_images([])
        await runtime.release_images([], "0" * 8)
        assert engine.image_names() == before


@pytest.mark.soak
async def test_layers_that_no_image_has_are_downloaded_by_following_the_advice(tmp_path: Path) -> None:
    with single_engine(CURRENT) as engine, registry(engine.machine, 1, password=PASSWORD) as private:
        runtime, login, layers = (
            DockerRuntime(engine.url, registry_s_max=100),
            RegistryCredentials(private.login),
            layers_saying("a", "b"),
        )
        engine.import_image(layers[0], "base:1")
        name = private.publish({ARCHITECTURE: layers}, "web:1")
        private.pull(engine, name)
        engine.remove_tag("base:1")
        image = Image(name, await runtime.ask_registry(name, login), PLATFORM)
        with pytest.raises(ImageMissing, match="cannot export it") as raised:
            await runtime.pull(image, login)
        settings = {**private.docker_config, "cliPluginsExtraDirs": [str(buildx().parent)]}
        (tmp_path / "config.json").write_text(json.dumps(settings))
        environment = {**os.environ, **CURRENT.environment, "DOCKER_HOST": engine.url, "DOCKER_CONFIG": str(tmp_path)}
        advice = ["sh", "-c", raised.value.detail.rpartition("run: ")[2]]
        await asyncio.to_thread(subprocess.run, advice, env=environment, check=True)
        await runtime.pull(image, login)
        await runtime.close()
        with Client(engine.url).export(image) as stream:
            assert has_all(stream, layers)
        engine.stop()


@in_every_store
async def test_each_platform_of_a_public_list_is_pulled_by_digest_and_can_be_exported(
    either: Engine, runtime: DockerRuntime, listed: str
) -> None:
    before = either.image_names()
    pin = await runtime.ask_registry(listed, RegistryCredentials({"username": "nobody", "password": "unasked"}))
    assert (pin.origin, pin.variants) == (Origin.PUBLIC, (Variant(PLATFORM), Variant("linux/s390x")))
    for index, (architecture, layers) in enumerate(LISTED.items()):
        image = Image(listed, pin, f"linux/{architecture}")
        pulled = await runtime.pull(image, None)
        assert pulled.variants[index].id == digest_of(configuration_of(layers, architecture))
        with Client(either.url).export(image) as stream:
            assert has_all(stream, layers, architecture)
    assert await runtime.look_at_image(listed) is None, "a pull by digest must not create the user's tag"
    with pytest.raises(RegistryFailure, match=RegistryTrouble.NO_PLATFORM):
        await runtime.pull(Image(listed, pin, "linux/riscv64"), None)
    container = await runtime.create(request_for(Image(listed, pin, PLATFORM)))
    id = either.ask("GET", f"/containers/{container.id}/json")["Image"]
    used = either.ask("GET", f"/images/{id}/json")
    assert used["RootFS"]["Layers"] == [digest_of(layer) for layer in LISTED[ARCHITECTURE]]
    await runtime.stop(container.id, 0)
    await runtime.keep_images([])
    assert either.image_names() == before


@in_every_store
async def test_a_private_registry_needs_credentials_and_its_errors_are_classified(
    engine: Engine, either: Engine, runtime: DockerRuntime, private: Registry
) -> None:
    engine.import_image(layers_saying("private")[0], "pushed:1")
    name, login = private.push(engine, "web:1", "pushed:1"), RegistryCredentials(private.login)
    engine.remove_tag("pushed:1")
    for wrong in (None, RegistryCredentials({**private.login, "password": "mistyped"})):
        with pytest.raises(RegistryFailure, match=RegistryTrouble.LOGIN_REFUSED):
            await runtime.ask_registry(name, wrong)
    with pytest.raises(RegistryFailure, match=RegistryTrouble.NO_IMAGE):
        await runtime.ask_registry(f"{name}0", login)
    image = Image(name, await runtime.ask_registry(name, login), PLATFORM)
    assert image.pin.origin is Origin.PRIVATE
    await runtime.keep_images([])
    with pytest.raises(RegistryFailure, match=RegistryTrouble.LOGIN_REFUSED):
        await runtime.pull(image, None)
    with pytest.raises(RegistryFailure, match=RegistryTrouble.NO_PLATFORM):
        await runtime.pull(replace(image, platform="linux/s390x"), login)
    pulled = await runtime.pull(image, login)
    assert PASSWORD not in either.log.read_text()

    private.hang()
    impatient = DockerRuntime(either.url, registry_s_max=0.1)
    with pytest.raises(RegistryFailure, match=r"out of reach \(no answer within"):
        await impatient.ask_registry(name, login)
    await impatient.close()
    private.stop()
    with pytest.raises(RegistryFailure, match=RegistryTrouble.OUT_OF_REACH):
        await runtime.ask_registry(name, login)
    assert await runtime.pull(image, None) == pulled
