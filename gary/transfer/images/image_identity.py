"""Build image names and tags, and read IDs, digests and platforms from ``docker inspect`` data. No IO.

Gary never moves a user's tags. Images that it loads or pulls get a tag like
``gary.local/web:1.2-amd64-0123456789abcdef``. The suffix is the start of the registry digest after a pull, and
otherwise of the identity. An image that was loaded from another host may claim a registry digest that nothing has
verified, so its suffix is a hash of both.

A pinned image that was already in the engine gets a tag like
``gary.local/held/89abcdef/web:1.2-amd64-0123456789abcdef``, where the eight digits identify the agent's state
directory. Without this tag, the containerd store would drop the image when a build reuses its name, and a rollback
would fail. The other tags do not identify the agent, so give each agent its own engine.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping
from posixpath import normpath
from typing import Any, Final

from gary.model.image_pins import Origin, Pin, Variant
from gary.transfer.base import Image

OWN_PREFIX: Final = "gary.local/"
"""The tag prefix of images that Gary pulled or loaded. Gary never pulls a name with this prefix."""
HELD_PREFIX: Final = f"{OWN_PREFIX}held/"
"""The prefix of the extra tags that an agent puts on the user's own images, so that a rebuild does not remove them."""
_ID: Final = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{12,64}")
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
_IMPLIED: Final = {("arm64", "v8"), ("amd64", "v1")}


def repository_of(name: str) -> str:
    """Return an image name without its tag and digest."""
    return re.sub(r":[^/]*$", "", name.partition("@")[0])


def _familiar(name: str) -> str:
    """Return the repository without ``docker.io/`` and ``library/``. Docker omits these prefixes; Podman does not."""
    return re.sub(r"^((index\.)?docker\.io/)?(library/)?", "", repository_of(name))


def exact_name(name: str) -> str:
    """Append ``:latest`` to an untagged image name. Otherwise an engine would treat ``db`` as an image ID prefix."""
    return name if name != repository_of(name) or _ID.fullmatch(name) else f"{name}:latest"


def short_name(name: str) -> str:
    """Return the one spelling that ``nginx``, ``nginx:latest`` and ``docker.io/library/nginx`` have in common."""
    return _familiar(name) + exact_name(name).removeprefix(repository_of(name))


def source_of(name: str) -> str:
    """Return the image's repository as containerd records it: ``docker.io/library/nginx``, without a port."""
    host, _, path = (repository := repository_of(name)).partition("/")
    if not path or not re.search(r"[.:]|^localhost$", host):
        host, path = "docker.io", repository
    if host in ("docker.io", "index.docker.io"):
        return f"docker.io/{path}" if "/" in path else f"docker.io/library/{path}"
    return f"{re.sub(r':[0-9]+$', '', host).strip('[]')}/{path}"


def variant_of(image: Image) -> Variant:
    return next(
        (variant for variant in image.pin.variants if variant.platform == image.platform), Variant(image.platform)
    )


def own_name(image: Image) -> str:
    """Return the tag that Gary gives an image it loads: ``gary.local/web:1.2-amd64-0123456789abcdef``.

    A client states both the digest and the ID of a pin, and only one of them is verified at a time. So the tag of a pin
    with both depends on both. Otherwise an upload could pass for the image that has its digest.
    """
    return _tag(image, _suffixes(image)[0])


def pulled_name(image: Image) -> str:
    """Return the tag that Gary gives an image it has pulled by digest. It does not depend on the image's ID."""
    return _tag(image, _suffixes(image)[-1])


def own_names(image: Image) -> list[str]:
    return [_tag(image, suffix) for suffix in _suffixes(image)]


def _tag(image: Image, suffix: str) -> str:
    repository = repository_of(image.name)
    tag = re.sub(r"^\W+|[^\w.-]", "", image.name.partition("@")[0].removeprefix(repository), flags=re.ASCII)
    parts = re.findall(r"[a-z0-9]+", repository.rpartition("/")[2].lower()[:100])
    return f"{OWN_PREFIX}{'-'.join(parts) or 'image'}:{tag[:80] or 'latest'}{suffix}"


def _suffixes(image: Image) -> tuple[str, ...]:
    architecture, digest, id = "".join(image.platform.split("/")[1:])[:24], image.pin.digest, variant_of(image).id
    both = [hashlib.sha256(f"{digest} {id}".encode()).hexdigest()] if digest and id else []
    return tuple(f"-{architecture}-{_short_digest(each)}" for each in (*both, digest or id))


def held_names(image: Image, holder: str) -> list[str]:
    """Return the tags that protect a user's image: ``gary.local/held/89abcdef/web:1.2-amd64-0123456789abcdef``.

    Gary adds the first one, and removes any of them. ``holder`` distinguishes agents that share an engine.
    """
    return [f"{HELD_PREFIX}{holder}/{name.removeprefix(OWN_PREFIX)}" for name in own_names(image)]


def left_name(image: Image) -> str:
    """Return the tag of an image that stays after its application's removal: ``gary.local/held/removed/web:1.2``."""
    return f"{HELD_PREFIX}removed/{_tag(image, '').removeprefix(OWN_PREFIX)}"


def is_tagged_as(image: Image, described: Mapping[str, Any]) -> bool:
    """Whether the engine's image ``described`` has a ``gary.local/`` tag for ``image``, under any image name."""
    return any(tag.startswith(OWN_PREFIX) and tag.endswith(_suffixes(image)) for tag in tags_in(described))


def tags_in(described: Mapping[str, Any]) -> list[str]:
    """Return the tags of a listed or inspected image, without the digests that the containerd store lists as tags."""
    return [tag for tag in described.get("RepoTags") or () if "@" not in tag and tag != "<none>:<none>"]


def _short_digest(digest: str) -> str:
    return digest.rpartition(":")[2][:16]


def gary_tags_in(described: Mapping[str, Any]) -> list[str]:
    """Return the tags of a listed or inspected image that show that Gary pulled or loaded it."""
    return [tag for tag in tags_in(described) if tag.startswith(OWN_PREFIX) and not tag.startswith(HELD_PREFIX)]


def pulled_digests(described: Mapping[str, Any], names: Iterable[str]) -> list[str]:
    """Return those digest references in ``names`` (``REPOSITORY@sha256:…``) by which Gary pulled the image."""
    short_digests = {name.rpartition("-")[2] for name in gary_tags_in(described)}
    return [name for name in names if _short_digest(name) in short_digests and not name.startswith(OWN_PREFIX)]


def name_at_registry(image: Image) -> str:
    """Return the image's ``REPOSITORY@sha256:…`` reference, or an empty string if it is not from a registry."""
    return f"{repository_of(image.name)}@{image.pin.digest}" if image.pin.digest else ""


def names_of(image: Image) -> list[str]:
    """Return all names and IDs under which an engine may have the image, the most readable first.

    The first is the tag from the Compose file, which may refer to a different image in that engine.
    """
    names = (image.name, *reversed(own_names(image)), name_at_registry(image), variant_of(image).id)
    return [name for name in dict.fromkeys(names) if name]


def platform_of(described: Mapping[str, Any]) -> str:
    """Return the platform, such as ``linux/arm/v7``, of an image config, inspect data or a manifest list's entry."""
    os, architecture, variant = (
        str(described.get(key) or described.get(key.capitalize()) or "") for key in ("os", "architecture", "variant")
    )
    architecture = _ARCHITECTURES.get(architecture, architecture)
    needs_variant = variant and (architecture, variant) not in _IMPLIED
    return f"{os}/{architecture}/{variant}" if needs_variant else f"{os}/{architecture}"


def is_same_platform(first: str, second: str) -> bool:
    """Whether two platforms match. A missing variant matches any, because image configs often omit the variant."""
    return all(left == right for left, right in zip(first.split("/"), second.split("/"), strict=False))


def id_in(inspected: Mapping[str, Any]) -> str:
    """Return the inspected image's config digest. Empty in the containerd store, whose IDs are manifest digests."""
    id = "sha256:" + inspected["Id"].removeprefix("sha256:")
    is_of_manifest = inspected.get("Descriptor") or any(name.endswith(id) for name in digests_in(inspected))
    return "" if is_of_manifest else id


def has_other_platform(inspected: Mapping[str, Any], platform: str) -> bool:
    """Whether the inspected image is known to be built for a platform other than ``platform``.

    False for a multi-platform image, because the engine describes only one of its platforms.
    """
    is_single = id_in(inspected) or ".manifest.v" in (inspected.get("Descriptor") or {}).get("mediaType", "")
    return bool(is_single and inspected.get("Os")) and not is_same_platform(platform_of(inspected), platform)


def digests_in(inspected: Mapping[str, Any]) -> list[str]:
    """Return the image's ``REPOSITORY@sha256:…`` references, including those the containerd store lists as tags."""
    names = (str(name) for key in ("RepoDigests", "RepoTags") for name in inspected.get(key) or ())
    return [name for name in dict.fromkeys(names) if "@sha256:" in name]


def layers_in(inspected: Mapping[str, Any]) -> tuple[str, ...]:
    return tuple(inspected["RootFS"].get("Layers") or ())


def is_same_image(image: Image, inspected: Mapping[str, Any]) -> bool | None:
    """Whether the inspect data belongs to ``image``. None means that only exporting the image can decide this."""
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
    """Return the image's digest in the registry of ``name``. Empty if it was never pulled from or pushed to there."""
    digests = [reference for reference in digests_in(inspected) if _familiar(reference) == _familiar(name)]
    # Podman names built and loaded images localhost/..., and gives them a digest although no registry has them.
    known = [reference for reference in (name, *digests) if "@" in reference and not reference.startswith("localhost/")]
    return known[0].partition("@")[2] if known else ""


def pin_of(name: str, inspected: Mapping[str, Any], id: str) -> Pin:
    """Return the ``Pin`` (image ID and registry digest) for ``name`` in an image store with one platform per tag."""
    digest = digest_in(name, inspected)
    variant = Variant(platform_of(inspected), id, int(inspected.get("Size") or 0))
    return Pin(Origin.PRIVATE if digest else Origin.LOCAL, (variant,), digest, volumes_in(inspected))


def volumes_in(inspected: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the paths of the image's ``VOLUME`` instructions, sorted."""
    declared = (inspected.get("Config") or {}).get("Volumes") or ()
    return tuple(sorted({normpath(target) for target in declared if target[:1] == "/"}))
