"""A path in a database's container is found in the volume or directory that really has it."""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.backups.recipes import database_files
from gary.core.backups.database_files import mount_targets, relative_prefixes, roots_in
from gary.spec import Mount, MountType, Service
from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError

VOLUME = DataMount(DataKind.VOLUME, "shop_data", "db/1")
ANONYMOUS = DataMount(DataKind.ANONYMOUS, "/pg/data", "db/1")
PATH = DataMount(DataKind.PATH, "/srv/shop", "db/1")
PATHS = st.lists(st.sampled_from(["a", "ab", "b"]), min_size=1, max_size=3).map(lambda names: "/" + "/".join(names))


def volume(target: str, subpath: str = "") -> Mount:
    return Mount(MountType.VOLUME, "data", target, subpath=subpath)


def excluded(mount: Mount, data: list[DataMount], links: Mapping[str, str]) -> list[list[str]]:
    service = Service("db", mounts=(mount,))
    targets = {target: links.get(target, target) for target in mount_targets(service, "db/1", data)}
    return [list(relative_prefixes(["/pg/data/"], targets, roots_in("shop", service, "db/1", each))) for each in data]


@pytest.mark.parametrize(
    ("mount", "data", "links", "expected"),
    [
        (volume("/pg/data"), [VOLUME], {}, [[""]]),
        (volume("/pg"), [VOLUME], {}, [["data/"]]),
        (volume("/pg/dat"), [VOLUME], {}, [[]]),
        (volume("/pg/data/exports"), [VOLUME], {}, [[]]),
        (volume("/pg", "one/two"), [VOLUME], {}, [["one/two/data/"]]),
        (volume("/link"), [VOLUME], {"/link": "/pg/data"}, [[""]]),
        (volume("/pg"), [VOLUME, ANONYMOUS], {}, [[], [""]]),
        (Mount(MountType.BIND, "/srv/shop/db", "/pg/data"), [PATH], {}, [["db/"]]),
        (Mount(MountType.BIND, "/srv/shop-db", "/pg/data"), [PATH], {}, [[]]),
    ],
)
def test_the_data_directory_is_found_in_its_mount(
    mount: Mount, data: list[DataMount], links: dict[str, str], expected: list[list[str]]
) -> None:
    assert excluded(mount, data, links) == expected


@given(st.sets(PATHS, min_size=1), PATHS)
def test_a_directory_belongs_to_at_most_one_mount_and_keeps_its_path(targets: set[str], directory: str) -> None:
    real = {target: target for target in targets}
    found = [
        f"{each}/{prefix}" for each in targets for prefix in relative_prefixes([f"{directory}/"], real, {each: ""})
    ]
    assert found == [f"{directory}/"] * any(f"{directory}/".startswith(f"{each}/") for each in targets)


@pytest.mark.parametrize(
    "output", ["", "target /a\n", "data /a/\n", "target /a\ndata a/\n", "target /a\ndata /a\nb/\n"]
)
def test_an_incomplete_answer_of_the_server_fails_the_backup(output: str) -> None:
    with pytest.raises(DataError):
        database_files(output, ["/a"])
