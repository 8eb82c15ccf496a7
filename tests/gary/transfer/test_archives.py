"""Tests reading and writing image archives, intact and damaged, and the tags under which images are loaded."""

from __future__ import annotations

import gzip
import io
import json
import random
import re
import subprocess
import tarfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.spec import Origin, Pin, Variant
from gary.transfer.base import Image
from gary.transfer.images.archives import CHUNK_BYTES, ArchiveError, archive, layers_of, read_files, summarize_archive
from gary.transfer.images.image_identity import is_same_image, own_name, source_of
from tests.engines.engines import configuration_of, digest_of, tar_of
from tests.engines.other_engines import layers_saying, oci_layout
from tests.engines.requirement import require_programs

LAYER = tar_of({"large": random.Random(0).randbytes(3 * CHUNK_BYTES)})


def blobs(*contents: bytes) -> io.BytesIO:
    return io.BytesIO(tar_of({f"blobs/{digest_of(content).replace(':', '/')}": content for content in contents}))


def read(stream: io.BytesIO) -> list[bytes]:
    return [b"".join(archive_file.chunks) for archive_file in read_files(stream)]


def test_an_uncompressed_blob_is_known_before_it_is_read() -> None:
    announced = [
        (archive_file.digest, archive_file.size_bytes)
        for archive_file in read_files(blobs(LAYER, gzip.compress(LAYER)))
    ]
    assert announced == [(digest_of(LAYER), len(LAYER)), ("", None)]


@pytest.mark.parametrize("program", ["gzip", "zstd"])
def test_a_compressed_layer_is_unpacked_in_small_chunks_or_left_half_read(program: str) -> None:
    require_programs(program)
    packed = subprocess.run([program], input=LAYER, capture_output=True, check=True).stdout
    assert read(blobs(packed + packed, b"next")) == [LAYER + LAYER, b"next"]
    assert [next(archive_file.chunks) for archive_file in read_files(blobs(packed, b"next"))] == [
        LAYER[:CHUNK_BYTES],
        b"next",
    ]
    with pytest.raises(ArchiveError, match="corrupt"):
        read(blobs(packed[:-100]))


def test_a_missing_zstd_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ArchiveError, match="install the zstd program"):
        read(blobs(b"\x28\xb5\x2f\xfd"))


@pytest.mark.parametrize("length", [0, 100, 512, 514, 1024])
def test_a_truncated_archive_is_rejected(length: int) -> None:
    with pytest.raises(ArchiveError, match="is truncated"):
        read(io.BytesIO(blobs(b"first", b"second").read(length)))


def test_the_size_of_a_huge_layer_is_in_a_header_of_its_own() -> None:
    entry = tarfile.TarInfo("a/layer.tar")
    entry.size = 9 << 30
    assert next(read_files(io.BytesIO(entry.tobuf(tarfile.PAX_FORMAT) + LAYER))).size_bytes == entry.size


@pytest.mark.parametrize("data", [b"", b"[]", b'{"rootfs": 1}', b'{"rootfs": {"diff_ids": ["../x"]}}'])
def test_an_invalid_configuration_is_rejected(data: bytes) -> None:
    with pytest.raises(ArchiveError):
        layers_of(data)


def test_attestations_and_platforms_without_layers_are_skipped() -> None:
    here, there = layers_saying("here", "there")
    files = oci_layout("web", {"amd64": [here], "arm64": [there]})
    kept = {name: data for name, data in files.items() if data != gzip.compress(there, mtime=0)}
    assert summarize_archive(io.BytesIO(tar_of(kept))).ids == {
        "linux/amd64": digest_of(configuration_of([here], "amd64"))
    }


@pytest.mark.parametrize("size", [4, 6])
def test_a_layer_with_an_unexpected_size_aborts_the_archive(size: int) -> None:
    with pytest.raises(ArchiveError, match="expected size"):
        list(archive("web:1", configuration_of([b"layer"]), lambda _: (size, [b"layer"])))


def test_only_the_image_that_was_asked_for_counts_in_an_archive_of_several() -> None:
    layouts = {word: oci_layout("web", {"amd64": layers_saying(word)}) for word in ("one", "two")}
    roots = {word: json.loads(files["index.json"])["manifests"][0] for word, files in layouts.items()}
    both = tar_of(
        layouts["one"] | layouts["two"] | {"index.json": json.dumps({"manifests": [*roots.values()]}).encode()}
    )
    for word, root in roots.items():
        wanted = digest_of(configuration_of(layers_saying(word), "amd64"))
        assert summarize_archive(io.BytesIO(both), root["digest"]).ids == {"linux/amd64": wanted}
    with pytest.raises(ArchiveError, match="a different image"):
        summarize_archive(io.BytesIO(both))


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("nginx:1", "docker.io/library/nginx"),
        ("index.docker.io/nginx", "docker.io/library/nginx"),
        ("me/web@sha256:00", "docker.io/me/web"),
        ("localhost/web", "localhost/web"),
        ("registry.example:5000/a/b:1", "registry.example/a/b"),
        ("[::1]:5000/web", "::1/web"),
    ],
)
def test_a_repository_is_normalized_as_in_containerd(name: str, source: str) -> None:
    assert source_of(name) == source


@given(st.text("aZ0._-/:@ é", max_size=300))
def test_garys_tag_is_always_a_valid_image_reference(name: str) -> None:
    image = Image(name, Pin(Origin.PUBLIC, (Variant("linux/arm/v7"),), digest_of(b"")), "linux/arm/v7")
    assert re.fullmatch(r"gary\.local/[a-z0-9]+(-[a-z0-9]+)*:\w[\w.-]{0,127}", own_name(image), re.ASCII)


def test_an_image_does_not_pass_for_the_one_whose_digest_or_id_a_client_states() -> None:
    def pinned(digest: str, id: str) -> Image:
        variant = Variant("linux/amd64", id and f"sha256:{id * 64}")
        return Image("nginx", Pin(Origin.PUBLIC, (variant,), digest and f"sha256:{digest * 64}"), "linux/amd64")

    # The containerd store reports no ID, so the tag decides.
    upload = {"Id": "sha256:" + "e" * 64, "Descriptor": {"size": 1}, "RepoTags": [own_name(pinned("d", "f"))]}
    assert is_same_image(pinned("d", "f"), upload)
    assert not any(is_same_image(other, upload) for other in (pinned("d", ""), pinned("d", "1"), pinned("", "f")))
