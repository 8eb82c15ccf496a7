"""Tests of which containers are replaced when a secret, config or file changes, and how the change is described."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from gary.compose import load
from gary.spec import Payload, Service, Spec, SpecError, decode, encode, fingerprint
from gary.spec.changes import Action, changes
from gary.spec.pinning import with_restart_dependents
from gary.spec.revisions import revised, with_versions_of

TEXT = """
services:
  db: {image: x, secrets: [word], volumes: ['./conf:/conf:ro', './data:/data']}
  app: {image: x, depends_on: {db: {condition: service_started, restart: true}}}
  web: {image: x, depends_on: {app: {condition: service_started, restart: true}}}
secrets: {word: {file: word}}
"""


def deployed(*earlier: Spec, word: bytes = b"a", conf: bytes = b"", data: bytes = b"") -> Spec:
    def filled(service: Service) -> Service:
        files = tuple(replace(entry, payload=Payload.of(word)) for entry in service.files)
        mounts = tuple(
            replace(entry, payload=Payload.of(conf if entry.read_only else data)) for entry in service.mounts
        )
        return replace(service, files=files, mounts=mounts)

    spec = revised(load(Path("/shop/compose.yaml"), {}, text=TEXT), filled)
    return decode(encode(with_versions_of(earlier, spec, lambda: f"v{len(earlier)}")))


def replaced(old: Spec, new: Spec) -> dict[str, str]:
    return {change.service: change.detail for change in changes(old, new) if change.action is Action.REPLACE}


def test_the_same_secret_value_gives_the_same_spec_even_after_another_value() -> None:
    first = deployed()
    assert deployed(first) == first == deployed(deployed(first, word=b"b"), first)


def test_a_changed_file_is_named_and_replaces_its_services_and_their_restart_dependents() -> None:
    first, dependents = deployed(), dict.fromkeys(("app", "web"), "dependency changed")
    assert replaced(first, deployed(first, word=b"b")) == {"db": "secrets ~word", **dependents}
    assert replaced(first, deployed(first, conf=b"b")) == {"db": "files ~./conf", **dependents}
    assert replaced(first, deployed(first, data=b"b")) == {}
    assert with_restart_dependents(first, ["db"]) == {"db", "app", "web"}


def test_neither_fingerprint_nor_repr_depends_on_the_value_of_a_secret() -> None:
    first, second = deployed(word=b"a"), deployed(word=b"b")
    assert list(map(fingerprint, first.services)) == list(map(fingerprint, second.services))
    assert repr(first) == repr(second)


def test_a_payload_that_does_not_match_its_digest_is_rejected() -> None:
    db = deployed().services[1]
    files = (replace(db.files[0], payload=replace(Payload.of(b"a"), data=b"b")),)
    with pytest.raises(SpecError, match="does not match the digest"):
        encode(Spec("shop", (replace(db, files=files),)))
