"""Every form of a grant and of a shared endpoint that an earlier release wrote keeps its meaning."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.documents.fact_values import pack, read_grant, read_shared_endpoints
from gary.core.deployments.documents.members import Grant
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.routing import Routing
from gary.migration.facts import migrated_fact
from gary.model.identity import NODE_ID_SIZE_BYTES
from gary.model.roles import Role

NODE, SECRET = "a" * 2 * NODE_ID_SIZE_BYTES, b"w" * 16
WEB = SharedEndpoint(NODE, "0123456789abcdef.web/1", "web", is_healthy=True)
NAMED = replace(WEB, application="shop", host_name="shop-web-1", boot_epoch=3)


@pytest.mark.parametrize(
    ("old", "grant"),
    [
        ([True, NODE, SECRET], Grant(True, NODE, SECRET)),
        ([False, NODE, b""], Grant(False, NODE, b"")),
        ([False, NODE, b"", 2], Grant(False, NODE, b"", Role.DEPLOY)),
        ([False, NODE, b"", [SECRET, 1, 0]], Grant(True, NODE, SECRET, Role.VIEW)),
        ([False, NODE, b"", [SECRET, 3, 1800]], Grant(True, NODE, SECRET, Role.ADMIN, 1800)),
        ([False, NODE, b"", [SECRET, 9, 0]], Grant(False, NODE, b"")),
        ([False, NODE, b"", 2, "creator"], Grant(False, NODE, b"", Role.DEPLOY, is_creator=True)),
    ],
)
def test_a_grant_keeps_its_role_its_expiry_and_its_creator(old, grant):
    place = "operators", f"life/{'11' * 32}"
    new = migrated_fact(place, pack(old))[1]
    assert read_grant(place[1], new)[1] == grant
    assert migrated_fact(place, new)[1] == new


@pytest.mark.parametrize(
    ("old", "endpoint"),
    [
        (["web", [], True, True], WEB),
        (["web", ["api"], True, True, 0], replace(WEB, aliases=("api",))),
        (["web", [], True, True, 0, "Not a name", "no name"], WEB),
        (["web", [], True, True, 0, "shop", "shop-web-1", 3], NAMED),
        (
            ["web", [], True, True, 0, "shop", "shop-web-1", 3, True, [["80/tcp"], {}, {}, False]],
            replace(NAMED, is_proxy=True, routing=Routing(("80/tcp",))),
        ),
        (["shop_web", [], True, True, 0, "shop", "shop-web-1", 3], replace(NAMED, is_preview=True)),
    ],
)
def test_an_endpoint_keeps_its_names_and_says_whether_it_is_a_previews(old, endpoint):
    place = "guests", f"{NODE}/{WEB.slot}"
    assert read_shared_endpoints(place[1], migrated_fact(place, pack(old))[1]) == (endpoint,)
