"""Runs Podman on a test machine, and creates OCI images like those of newer builders."""

from __future__ import annotations

import gzip
import json
from collections.abc import Mapping, Sequence
from typing import Any

from tests.engines.engines import Engine, configuration_of, digest_of, tar_of
from tests.engines.namespaces import address

_OCI = "application/vnd.oci.image"
# Podman keeps locks and caches at fixed paths, so give it private mounts there.
_WITH_PRIVATE_MOUNTS = 'for place in /run /dev/shm /var/lib; do mount -t tmpfs tmpfs $place; done; exec "$@"'


class Podman(Engine):
    """Podman's Docker-compatible API service. It allows insecure registries on the first machine."""

    def start(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        registries = self._directory / "registries.conf"
        registries.write_text(
            "".join(f'[[registry]]\nlocation = "{address(1)}:{port}"\ninsecure = true\n' for port in (5000, 5001))
        )
        options = [f"--root={self._directory / 'data'}", "--storage-driver=vfs", "--cgroup-manager=cgroupfs"]
        options.append("--runtime=runc")  # crun does not support hosts that have both versions of cgroups.
        command = ["podman", *options, "--events-backend=none", "system", "service", "--time=0", self.url]
        environment = {"CONTAINERS_REGISTRIES_CONF": str(registries), "HOME": str(self._directory), "TMPDIR": "/run"}
        with self.log.open("ab") as log:
            self._process = self.machine.spawn(
                ["unshare", "-m", "sh", "-ec", _WITH_PRIVATE_MOUNTS, "-", *command], log, environment
            )
        self.wait_until_it_answers()


def oci_layout(name: str, images: Mapping[str, Sequence[bytes]], source: str = "") -> dict[str, bytes]:
    """Return the files of an OCI index with compressed layers and an attestation.

    ``images`` maps each architecture to its layers.
    """
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def blob(kind: str, data: bytes) -> dict[str, Any]:
        files[f"blobs/{digest_of(data).replace(':', '/')}"] = data
        return {"mediaType": kind, "digest": digest_of(data), "size": len(data)}

    def document(kind: str, **fields: object) -> dict[str, Any]:
        kind = f"{_OCI}.{kind}.v1+json"
        return blob(kind, json.dumps({"schemaVersion": 2, "mediaType": kind, **fields}).encode())

    def manifest(configuration: bytes, layers: Sequence[object]) -> dict[str, Any]:
        platform = {key: json.loads(configuration)[key] for key in ("os", "architecture")}
        descriptor = document("manifest", config=blob(f"{_OCI}.config.v1+json", configuration), layers=layers)
        return {**descriptor, "platform": platform}

    manifests = [
        manifest(
            configuration_of(layers, architecture),
            [blob(f"{_OCI}.layer.v1.tar+gzip", gzip.compress(layer, mtime=0)) for layer in layers],
        )
        for architecture, layers in images.items()
    ]
    statement = b'{"predicateType": "provenance"}'
    unknown = configuration_of([statement], "unknown").replace(b"linux", b"unknown")
    manifests.append(manifest(unknown, [blob("application/vnd.in-toto+json", statement)]))
    path = f"library/{name.partition(':')[0]}"
    notes = {"io.containerd.image.name": name} | (
        {f"containerd.io/distribution.source.{source}": path} if source else {}
    )
    listed = {**document("index", manifests=manifests), "annotations": notes}
    return {**files, "index.json": json.dumps({"schemaVersion": 2, "manifests": [listed]}).encode()}


def layers_saying(*words: str) -> list[bytes]:
    """Return a small layer for each word."""
    return [tar_of({word: word.encode()}) for word in words]
