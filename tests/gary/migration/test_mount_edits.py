"""The tagged words in a mount's ``replaces`` become fields, and no fingerprint changes."""

from __future__ import annotations

import pytest

from gary.migration.specs import migrated_spec
from gary.spec import fingerprint, from_json, to_json


@pytest.mark.parametrize(
    ("words", "fields", "fingerprint_of_0_18"),
    [
        (["modes 0a"], ((), "", "", "modes 0a"), "b14ab6865c70ad45"),
        (["original at n1"], ((), "", "n1", ""), "a8e72c4fc3d1b44f"),
        (
            ["tree:1", "in place tree:2", "original at n1", "modes 0a"],
            (("tree:1",), "tree:2", "n1", "modes 0a"),
            "6814afbbe8a5fa3a",
        ),
        (
            ["file:1", "in place file:1", "in place file:2"],
            (("file:1", "in place file:1"), "file:2", "", ""),
            "ffe67cd79af99016",
        ),
    ],
)
def test_an_edited_mount_keeps_its_meaning_and_its_container(words, fields, fingerprint_of_0_18):
    plain = {"type": "bind", "source": "/p/a", "target": "/a", "beside": "a", "imprint": "tree:2", "replaces": words}
    spec = migrated_spec({"name": "shop", "services": {"web": {"image": "x", "mounts": [plain]}}})
    (service,) = from_json(to_json(spec)).services
    (mount,) = service.mounts
    assert (mount.replaces, mount.in_place, mount.original_at, mount.modes) == fields
    assert fingerprint(service) == fingerprint_of_0_18
