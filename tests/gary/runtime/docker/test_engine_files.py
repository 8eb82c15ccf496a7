"""Tests on real Docker that its files give the same blobs and summaries as ``docker save``."""

from __future__ import annotations

import io
import os
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from gary.docker_client.client import EngineError
from gary.transfer.images import archives
from gary.transfer.images.engine import Engine as Client
from gary.transfer.images.engine_files import EngineFiles
from gary.transfer.images.image_identity import own_name
from tests.engines.dockers import CLASSIC, CURRENT, INSTALLED, variant
from tests.engines.engines import ARCHITECTURE, Engine, configuration_of, digest_of, tar_of
from tests.engines.other_engines import layers_saying
from tests.engines.registries import registry
from tests.gary.runtime.docker.test_images import has_all, in_every_store, load, local, opener

pytestmark = pytest.mark.engine
containerd_store = pytest.mark.parametrize("engine", [variant(CURRENT)], indirect=True)
classic_store = pytest.mark.parametrize("engine", [variant(CLASSIC), variant(INSTALLED)], indirect=True)


class LocalClient(Client):
    """A client that reaches containerd's socket, as one on the engine's machine does."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine.url)
        self.info = engine.ask("GET", "/info")
        if containerd := self.info.get("Containerd"):
            containerd["Address"] = str(engine.machine.outside(Path(containerd["Address"])))

    def _get(self, target: str) -> Any:
        return self.info if target == "/info" else super()._get(target)


@pytest.fixture
def client(engine: Engine) -> Iterator[LocalClient]:
    before = set(engine.image_names())
    yield LocalClient(engine)
    for name in set(engine.image_names()) - before:
        if "@" not in name and not name.startswith("sha256:"):
            engine.remove_tag(name)


def layer_of(*entries: tuple[str, bytes, bytes | str]) -> bytes:
    """Return a layer from each entry's name, tar type, and bytes or link target."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for name, kind, value in entries:
            entry = tarfile.TarInfo(name)
            entry.type = kind
            data, entry.linkname = (value, "") if isinstance(value, bytes) else (b"", value)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def read(client: Client, layers: Sequence[bytes], blob: bytes, name: str = "web") -> bytes:
    read_blob = client.read_from_files(local(name, layers))
    assert read_blob is not None
    return b"".join(read_blob(digest_of(blob)))


@in_every_store
def test_each_blob_is_read_from_the_engines_files(engine: Engine, client: LocalClient) -> None:
    varied = layer_of(
        ("./bin", tarfile.DIRTYPE, b""),
        ("./bin/large", tarfile.REGTYPE, os.urandom(3 * archives.CHUNK_BYTES + 1)),
        ("/absolute", tarfile.REGTYPE, b"a"),
        ("long" * 50, tarfile.REGTYPE, b"b"),
        (os.fsdecode(b"not utf-8 \xff"), tarfile.REGTYPE, b"c"),
        ("empty", tarfile.REGTYPE, b""),
        ("hard", tarfile.LNKTYPE, "bin/large"),
        ("soft", tarfile.SYMTYPE, "/nowhere"),
        (".wh.removed", tarfile.REGTYPE, b""),
    )
    layers = [tar_of({"removed": b"d"}), varied, *layers_saying("twice", "twice")]
    load(engine, "web", layers)
    for blob in (configuration_of(layers), *layers):
        assert read(client, layers, blob) == blob


@classic_store
@pytest.mark.parametrize("replaced", ["folder", "folder/file"])
def test_a_link_in_a_layer_is_not_followed_to_the_hosts_files(
    engine: Engine, client: LocalClient, tmp_path: Path, replaced: str
) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/file").write_text("host")
    layer = layer_of(
        ("folder/file", tarfile.REGTYPE, b"mine"), (f"/{replaced}", tarfile.SYMTYPE, str(tmp_path / replaced))
    )
    load(engine, "web", [layer])
    with pytest.raises(archives.ArchiveError, match="not a regular file"):
        read(client, [layer], layer)


@containerd_store
def test_the_files_and_an_export_give_the_same_summary(engine: Engine, client: LocalClient) -> None:
    pulled = layers_saying("pulled", "compressed")
    with registry(engine.machine, 1) as public:
        names = [own_name(load(engine, "web", layers_saying("loaded")))]
        listed = {ARCHITECTURE: pulled, "s390x": layers_saying("absent")}
        names += [public.publish(listed, name) for name in ("one:1", "two:1")]
        names.append(public.publish({ARCHITECTURE: layers_saying("loaded", "incomplete")}, "three:1"))
        for name in names[1:]:
            public.pull(engine, name)
    summaries = []
    for inspected in filter(None, map(client.inspect, names)):
        summaries.append(EngineFiles(client.info).summarize(inspected))
        with client._save(inspected["Id"]) as stream:
            assert summaries[-1] == archives.summarize_archive(stream, inspected["Id"])
    assert [(len(each.ids), len(each.sources)) for each in summaries if each] == [(1, 0), (1, 2), (1, 2), (0, 1)]
    assert read(client, pulled, pulled[1], names[1]) == pulled[1]


@containerd_store
def test_an_image_loaded_without_its_base_layers_is_complete_and_has_the_usual_id(
    engine: Engine, client: LocalClient
) -> None:
    old, layers = load(engine, "web", layers_saying("base", "old")), layers_saying("base", "new", "new")
    image = local("web", layers)
    assert client.present_layers([digest_of(layer) for layer in layers]) == 1
    client.load(image, configuration_of(layers), opener(layers[1:]), 1)
    engine.remove_tag(own_name(old))
    with client.export(image) as stream:
        assert has_all(stream, layers)
    id = engine.ask("GET", f"/images/{own_name(image)}/json")["Id"]
    engine.remove_tag(own_name(image))
    assert engine.ask("GET", f"/images/{own_name(load(engine, 'web', layers))}/json")["Id"] == id


@containerd_store
def test_nothing_is_loaded_if_the_base_layers_are_removed_meanwhile(
    engine: Engine, client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, layers = load(engine, "web", layers_saying("base", "old")), layers_saying("base", "new")
    old_id = engine.ask("GET", f"/images/{own_name(old)}/json")["Id"]
    # The container keeps the unpacked layers, so the engine can unpack the new image without their blobs.
    container = engine.ask("POST", "/containers/create", {"Image": own_name(old), "Cmd": ["true"]})["Id"]

    def like_docker_29(name: str, inspect: Any = client.inspect) -> Any:
        """Since moby/moby#51629, an image that lacks blobs still lists its layers."""
        found = inspect(name)
        is_incomplete = found and not found["RootFS"].get("Layers")
        return {**found, "RootFS": {"Layers": list(map(digest_of, layers))}} if is_incomplete else found

    monkeypatch.setattr(client, "inspect", like_docker_29)

    def remove_base(digest: str) -> Any:
        engine.ask("DELETE", f"/images/{old_id}?force=1")
        return opener(layers)(digest)

    for layer in (remove_base, opener(layers)):
        with pytest.raises(EngineError, match="base layers were removed"):
            client.load(local("web", layers), configuration_of(layers), layer, 1)
        assert not client.has(local("web", layers))
    engine.ask("DELETE", f"/containers/{container}")
