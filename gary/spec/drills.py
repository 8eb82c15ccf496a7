"""The mark that makes a deployment the instance of a drill. It is a service label, which older agents ignore.

Only the agent sets it: a deploy with the label is refused, and every new spec of an instance gets it again.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import Final

from gary.spec.host_data import application_directory
from gary.spec.model import Spec

LABEL: Final = "gary.drill"
SUFFIX: Final = "-drill"
_STEM_LENGTH_MAX: Final = 63 - len(SUFFIX)
_VALUE: Final = r"(\S+) (\S+) ([0-9a-f]+) ([0-9a-f]+) (kept|temporary)"


@dataclass(frozen=True, slots=True)
class Drill:
    """A drill of the application ``original`` on the host ``node``.

    - ``token``: random, and part of the name of each volume and path, so that no older data has such a name.
    - ``instance``: the ``digest`` of the original's instance ID. A later application with its name has another.
    """

    original: str
    node: str
    token: str
    instance: str
    is_kept: bool = False

    @property
    def name(self) -> str:
        return drill_name(self.original)

    @property
    def label(self) -> tuple[str, str]:
        lifetime = "kept" if self.is_kept else "temporary"
        return LABEL, f"{self.original} {self.node} {self.token} {self.instance} {lifetime}"

    @property
    def path_prefix(self) -> str:
        return f"{application_directory(self.name)}/{self.token}-"

    def owns(self, name: str) -> bool:
        """Whether the host path, or the volume with this name in the engine, is this drill's."""
        return name.startswith((self.path_prefix, f"{self.name}_{self.token}-")) and ".." not in name.split("/")


def digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def drill_name(application: str) -> str:
    """Return the name of the instance in which ``application`` is drilled."""
    if len(application) > _STEM_LENGTH_MAX:
        application = f"{application[: _STEM_LENGTH_MAX - 9]}-{digest(application)[:8]}"
    return application + SUFFIX


def drill_of(spec: Spec | None) -> Drill | None:
    """Return the drill whose instance has ``spec``, or None for any other deployment."""
    if spec is None or not spec.name.endswith(SUFFIX) or not spec.services:
        return None
    found = re.fullmatch(_VALUE, dict(spec.services[0].service_labels).get(LABEL, ""))
    if found is None or drill_name(found[1]) != spec.name:
        return None
    return Drill(found[1], found[2], found[3], found[4], found[5] == "kept")
