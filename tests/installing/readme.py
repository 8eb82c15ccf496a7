"""The commands and settings that the README gives for real hosts, so that tests use exactly those."""

import re

import yaml

from tests.engines.releases import REPOSITORY

_TEXT = (REPOSITORY / "README.md").read_text()
_FOR_HOSTS = re.search(r"## Start.*?```console\n(.*?)```", _TEXT, re.DOTALL)[1]

SETUP, DEPLOY = re.findall(r"(?m)^\$ (gary (?:setup|deploy) .*?)(?: +#.*)?$", _FOR_HOSTS)
FAILOVER = yaml.safe_load(re.search(r"two more lines.*?```yaml\n(.*?)```", _TEXT, re.DOTALL)[1])
