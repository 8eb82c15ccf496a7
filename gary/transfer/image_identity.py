"""By which names an image is found in an engine, and what an engine's description says of it. No IO.

``docs/internals/images.md`` has the reasons.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from gary.spec.pins import Origin, Pin, Variant
from gary.transfer.base import Image

OWN_PREFIX: Final = "gary.local/"
"""An image has a name that begins so if Gary brought it. Nothing is ever pulled by such a name."""
HELD_PREFIX: Final = f"{OWN_PREFIX}held/"
"""The beginning of the tags by which an agent holds on to images that it did not bring."""
_ID: Final = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{12,64}")
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
_IMPLIED: Final = {("arm64", "v8"), ("amd64", "v1")}


def repository_of(name: str) -> str:
    """The name without tag and digest."""
    return re.sub(r":[^/]*$", "", name.partition("@")[0])


def _familiar(name: str) -> str:
    """Docker leaves out its own registry, and Podman does not."""
    return re.sub(r"^((index\.)?docker\.io/)?(library/)?", "", repository_of(name))


def exact_name(name: str) -> str:
    """The name with its implied tag. Without one, an engine takes ``db`` for the beginning of any image's id."""
    return name if name != repository_of(name) or _ID.fullmatch(name) else f"{name}:latest"


def source_of(name: str) -> str:
    """Its repository as containerd notes it on what it pulls and pushes: ``docker.io/library/nginx``. No port."""
    host, _, path = (repository := repository_of(name)).partition("/")
    if not path or not re.search(r"[.:]|^localhost$", host):
        host, path = "docker.io", repository
    if host in ("docker.io", "index.docker.io"):
        return f"docker.io/{path}" if "/" in path else f"docker.io/library/{path}"
    return f"{re.sub(r':[0-9]+$', '', host).strip('[]')}/{path}"


def variant_of(image: Image) -> Variant:
    return next((one for one in image.pin.variants if one.platform == image.platform), Variant(image.platform))


def own_name(image: Image) -> str:
    """Such as ``gary.local/web:1.2-amd64-0123456789abcdef``, whether a public image's id is known or not."""
    repository = repository_of(image.name)
    tag = re.sub(r"^\W+|[^\w.-]", "", image.name.partition("@")[0].removeprefix(repository), flags=re.ASCII)
    words = re.findall(r"[a-z0-9]+", repository.rpartition("/")[2].lower()[:100])
    return f"{OWN_PREFIX}{'-'.join(words) or 'image'}:{tag[:80] or 'latest'}{_ending(image)}"


def _ending(image: Image) -> str:
    architecture = "".join(image.platform.split("/")[1:])[:24]
    return f"-{architecture}-{_mark(image.pin.digest or variant_of(image).id)}"


def held_name(image: Image, holder: str) -> str:
    """Such as ``gary.local/held/89abcdef/web:1.2-amd64-0123456789abcdef``. ``holder`` tells agents apart."""
    return f"{HELD_PREFIX}{holder}/{own_name(image).removeprefix(OWN_PREFIX)}"


def is_tagged_as(image: Image, described: Mapping[str, Any]) -> bool:
    """Whether Gary has tagged the listed or inspected image as this one, under whatever name it was deployed."""
    return any(tag.startswith(OWN_PREFIX) and tag.endswith(_ending(image)) for tag in tags_in(described))


def tags_in(described: Mapping[str, Any]) -> list[str]:
    """Those of a listed or inspected image. The containerd store lists digests among them, which are left out."""
    return [tag for tag in described.get("RepoTags") or () if "@" not in tag and tag != "<none>:<none>"]


def _mark(digest: str) -> str:
    return digest.rpartition(":")[2][:16]


def own_names_in(described: Mapping[str, Any]) -> list[str]:
    """Those of a listed or inspected image that say that Gary has brought it."""
    return [tag for tag in tags_in(described) if tag.startswith(OWN_PREFIX) and not tag.startswith(HELD_PREFIX)]


def brought_digests(described: Mapping[str, Any], names: Iterable[str]) -> list[str]:
    """Those of ``names`` (``REPOSITORY@sha256:…``) by which Gary has pulled the image."""
    marks = {name.rpartition("-")[2] for name in own_names_in(described)}
    return [name for name in names if _mark(name) in marks and not name.startswith(OWN_PREFIX)]


def name_at_registry(image: Image) -> str:
    """Empty if it is in none."""
    return f"{repository_of(image.name)}@{image.pin.digest}" if image.pin.digest else ""


def names_of(image: Image) -> list[str]:
    """All by which an engine may know it, the most readable first. The first one may mean another image there."""
    names = (image.name, own_name(image), name_at_registry(image), variant_of(image).id)
    return [name for name in dict.fromkeys(names) if name]


def platform_of(described: Mapping[str, Any]) -> str:
    """Of a configuration, an inspected image or an entry of a list of manifests: ``linux/amd64``, ``linux/arm/v7``."""
    os, architecture, variant = (
        str(described.get(key) or described.get(key.capitalize()) or "") for key in ("os", "architecture", "variant")
    )
    architecture = _ARCHITECTURES.get(architecture, architecture)
    is_said = variant and (architecture, variant) not in _IMPLIED
    return f"{os}/{architecture}/{variant}" if is_said else f"{os}/{architecture}"


def is_same_platform(one: str, other: str) -> bool:
    """A configuration often lacks the variant that the list of manifests names."""
    return all(left == right for left, right in zip(one.split("/"), other.split("/"), strict=False))


def id_in(inspected: Mapping[str, Any]) -> str:
    """The digest of its configuration; empty in containerd's store, whose ids are digests of manifests."""
    id = "sha256:" + inspected["Id"].removeprefix("sha256:")
    is_of_manifest = inspected.get("Descriptor") or any(name.endswith(id) for name in digests_in(inspected))
    return "" if is_of_manifest else id


def has_other_platform(inspected: Mapping[str, Any], platform: str) -> bool:
    """Whether it is known not to be for ``platform``. Of a list of manifests an engine describes only one entry."""
    is_single = id_in(inspected) or ".manifest.v" in (inspected.get("Descriptor") or {}).get("mediaType", "")
    return bool(is_single and inspected.get("Os")) and not is_same_platform(platform_of(inspected), platform)


def digests_in(inspected: Mapping[str, Any]) -> list[str]:
    """Its names of the form ``REPOSITORY@sha256:…``. The containerd store lists those that were pulled as tags."""
    names = (str(name) for key in ("RepoDigests", "RepoTags") for name in inspected.get(key) or ())
    return [name for name in dict.fromkeys(names) if "@sha256:" in name]


def layers_in(inspected: Mapping[str, Any]) -> tuple[str, ...]:
    return tuple(inspected["RootFS"].get("Layers") or ())


def is_meant(image: Image, inspected: Mapping[str, Any]) -> bool | None:
    """Whether the inspected image is this one. None: only its archive can tell."""
    wanted, found = variant_of(image).id, id_in(inspected)
    if wanted and found:
        return wanted == found
    if is_tagged_as(image, inspected):
        return True
    has_digest = any(name.partition("@")[2] == image.pin.digest for name in digests_in(inspected))
    if has_digest and is_same_platform(platform_of(inspected), image.platform):
        return True
    return None if wanted else False


def digest_in(name: str, inspected: Mapping[str, Any]) -> str:
    """What the registry of ``name`` called it; empty if it was never there."""
    digests = [one for one in digests_in(inspected) if _familiar(one) == _familiar(name)]
    # Podman puts what was built or loaded under localhost/, and gives it a digest all the same.
    known = [one for one in (name, *digests) if "@" in one and not one.startswith("localhost/")]
    return known[0].partition("@")[2] if known else ""


def pin_of(name: str, inspected: Mapping[str, Any], id: str) -> Pin:
    """What ``name`` means in a store that has one platform under each name."""
    digest = digest_in(name, inspected)
    variant = Variant(platform_of(inspected), id, int(inspected.get("Size") or 0))
    return Pin(Origin.PRIVATE if digest else Origin.LOCAL, (variant,), digest)
