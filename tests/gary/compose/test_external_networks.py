"""Which shared networks must exist before a deploy."""

import json

import pytest

from gary.compose.application import read
from gary.compose.sources import Source


def external(network, key="proxy", **web):
    file = {"name": "shop", "services": {"web": {"image": "img", "networks": [key], **web}}}
    file["networks"] = {key: network, "unused": {"external": True}}
    return read([Source(None, json.dumps(file))], {}.get, env_files=()).external_networks


@pytest.mark.parametrize(
    ("network", "names"),
    [
        ({"external": True}, {"proxy"}),
        ({"external": "yes", "name": "Store.Default"}, {"store-default"}),
        ({"external": {"name": "legacy"}}, {"legacy"}),
        ({"external": False, "name": "proxy"}, set()),
        ({"name": "proxy"}, set()),
        (None, set()),
    ],
)
def test_only_an_external_network_that_a_service_uses_must_exist(network, names):
    assert external(network) == names


def test_a_normalized_key_is_found():
    assert external({"external": True}, "My.Net") == {"my-net"}


def test_a_domain_creates_the_proxys_network_even_if_the_file_calls_it_external():
    assert external({"external": True}, **{"x-gary": {"domain": "shop.example.com"}}) == set()
