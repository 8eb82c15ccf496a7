"""Builds with the tool that the user has: ``docker buildx``, else ``docker build``. Its output is the progress.

Each platform is a build of its own, since Docker's classic store takes no image that has several.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from gary.cli.images.build_contexts import dockerfile
from gary.cli.images.build_plans import refusal
from gary.cli.images.docker import Docker
from gary.cli.terminal import is_watched, say
from gary.compose import Build
from gary.compose.builds import OF_SERVICE
from gary.core.capabilities import Capabilities
from gary.errors import CommandError, ErrorCode
from gary.spec import Spec, Variant

_OF_BUILDX: Final = frozenset({"cache_to", "entitlements", "privileged", "provenance", "sbom", "ssh"})
_SECRET_VARIABLE: Final = "GARY_BUILD_SECRET_"
"""Values go by the environment: every user can read arguments."""
_LINES_KEPT: Final = 40
_STEP: Final = re.compile(r"Step (\d+)/\d+ : ")
_LINE: Final = re.compile(r"^ *(\d+) \| >>> |parse error (?:on )?line (\d+)", re.MULTILINE)
_QUOTED: Final = re.compile(r"^ > \[[^]]*\] (.*):$", re.MULTILINE)
_VARIABLE: Final = re.compile(r"\$\{[^}]*\}|\$\w+")

Built = dict[str, list[Variant]]
"""For each image its variants."""


def check_tool(builds: Sequence[Build], docker: Docker) -> None:
    """Raises unless there is a tool that knows all that they ask for."""
    if not docker.is_installed:
        message = f"{builds[0].service} has to be built, and there is no command docker here; nothing was deployed"
        hint = "install Docker, or deploy where it is; --no-build takes the images that there are"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    for build in builds:
        keys = sorted({one.key for one in build.options if one.value != "false"} & _OF_BUILDX)
        keys += ["additional_contexts"] if build.contexts else []
        keys += ["secrets"] if build.secrets else []
        if keys and not docker.has_buildx:
            raise refusal(build, f"has {', '.join(keys)}, which only docker buildx knows", "Install buildx")


def build_all(wanted: Mapping[Build, Sequence[str]], spec: Spec, docker: Docker) -> Built:
    """Build each for its platforms. The engine's own comes last: that is what the name means there afterwards."""
    images = {service.name: service.image for service in spec.services}
    platforms: dict[str, set[str]] = {image: set() for image in images.values()}
    for build in reversed(list(wanted)):
        platforms[build.image].update(wanted[build] or [docker.platform])
        for base in build.bases:
            platforms[images[base]] |= platforms[build.image]
    built: Built = {build.image: [] for build in wanted}
    for platform in sorted(set().union(*platforms.values()), key=lambda one: (one == docker.platform, one)):
        for build in {one.image: one for one in wanted if platform in platforms[one.image]}.values():
            name = _name_for(build.image, platform) if len(platforms[build.image]) > 1 else build.image
            say(f"building {build.image} for {platform}")
            id = _build(build, command(build, platform, name, images, has_buildx=docker.has_buildx), platform, docker)
            built[build.image].append(_made(name, id, platform, docker))
    return built


def command(build: Build, platform: str, name: str, images: Mapping[str, str], *, has_buildx: bool) -> list[str]:
    """``name``: a further one for the image. ``images``: by service. An inline Dockerfile is standard input."""
    words = ["docker", "buildx", "build", "--load"] if has_buildx else ["docker", "build", "--force-rm"]
    words += [f"--platform={platform}", *(f"--tag={one}" for one in sorted({build.image, name}))]
    if file := "-" if build.inline else dockerfile(build) or build.dockerfile:
        words.append(f"--file={file}")
    for option in build.options:
        if has_buildx or option.key not in _OF_BUILDX:
            words.append(option.flag if option.value is None else f"{option.flag}={option.value}")
    of_services = {OF_SERVICE + service: f"docker-image://{image}" for service, image in images.items()}
    words += [f"--build-context={key}={of_services.get(source, source)}" for key, source in build.contexts]
    for index, (id, declared) in enumerate(build.secrets):
        source = f"src={declared.path}" if declared.path else f"env={_SECRET_VARIABLE}{index}"
        words.append(f"--secret={_field(f'id={id}')},{_field(source)}")
    return [*words, build.context]


def _field(text: str) -> str:
    """As a field of CSV, which is how buildx reads the value of ``--secret``."""
    return '"' + text.replace('"', '""') + '"' if {",", '"'}.intersection(text) else text


def _failed_line(text: str, step: int, output: str) -> int | None:
    """In the Dockerfile ``text``. BuildKit names it, an old one quotes it, and the classic builder counts steps."""
    if named := _LINE.search(output):
        return int(named[1] or named[2])
    instructions = _instructions(text)
    if quoted := _QUOTED.search(output):
        patterns = {line: ".*".join(map(re.escape, _VARIABLE.split(one))) for line, one in instructions.items()}
        lines = [line for line, pattern in patterns.items() if re.fullmatch(pattern, "".join(quoted[1].split()))]
        return lines[0] if len(lines) == 1 else None
    return list(instructions)[step - 1] if 0 < step <= len(instructions) else None


def _instructions(text: str) -> dict[int, str]:
    """Each without its blanks, by the line where it begins."""
    found: dict[int, str] = {}
    first, goes_on = 0, False
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            first, goes_on = first if goes_on else number, line.endswith("\\")
            found[first] = found.get(first, "") + "".join(line.removesuffix("\\").split())
    return found


def _name_for(image: str, platform: str) -> str:
    return f"{image}{'-' if ':' in image.rpartition('/')[2] else ':'}{platform.replace('/', '-')}"


def _build(build: Build, words: Sequence[str], platform: str, docker: Docker) -> str:
    """Gives the id of the result as the tool reports it; empty if it does not."""
    # Not in a directory of its own: Docker from a snap has a private /tmp, and would fail for lack of it.
    id_file = Path(tempfile.gettempdir(), f"gary-build-{os.urandom(8).hex()}")
    try:
        _run(build, [*words[:-1], f"--iidfile={id_file}", words[-1]], platform, docker)
        return id_file.read_text().strip() if id_file.exists() else ""
    finally:
        id_file.unlink(missing_ok=True)


def _run(build: Build, words: Sequence[str], platform: str, docker: Docker) -> None:
    last, step = deque[str](maxlen=_LINES_KEPT), 0
    # At a terminal buildx draws its own progress, and shows the step that has failed.
    output = sys.stderr if docker.has_buildx and is_watched() else subprocess.PIPE
    with tempfile.TemporaryFile() as inline:
        inline.write(build.inline.encode())
        inline.seek(0)
        environment = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1", **os.environ}
        environment |= {f"{_SECRET_VARIABLE}{index}": one.value or "" for index, (_, one) in enumerate(build.secrets)}
        with subprocess.Popen(
            words, stdin=inline, stdout=output, stderr=subprocess.STDOUT, errors="replace", env=environment
        ) as process:
            for line in filter(None, map(str.rstrip, process.stdout or ())):
                say(f"  {line}")
                last.append(line)
                if (begun := _STEP.match(line)) and int(begun[1]) == step + 1:
                    step += 1
    if process.returncode:
        hint = f"its output is above; mend the Dockerfile, or build in {build.place.file}:{build.place.line}"
        if not Capabilities(docker.platform).runs(platform):
            hint += f". To run steps for {platform} this engine needs QEMU; build.platforms can leave that one out"
        message = f"the build of {build.service} has failed{_where(build, step, last)}; nothing was deployed"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint, {"output": list(last)})


def _where(build: Build, step: int, output: Iterable[str]) -> str:
    file = dockerfile(build)
    text = file.read_text(errors="replace") if file and os.access(file, os.R_OK) else build.inline
    line = _failed_line(text, step, "\n".join(output))
    if line is None:
        return ""
    if file and file.is_relative_to(Path.cwd()):
        file = file.relative_to(Path.cwd())
    return f" at {file}:{line}" if file else f" at line {line} of its Dockerfile"


def _made(name: str, id: str, platform: str, docker: Docker) -> Variant:
    pin = docker.look(name)
    if pin is None:
        message = f"{name} was built, and is not in the engine; nothing was deployed"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "'docker buildx ls' shows where builds go")
    variant = pin.variants[0]
    if id and not docker.is_known_as(variant, id):
        message = f"{name} is not the image that was just built, {id[:19]}; nothing was deployed"
        hint = "another build may have taken the name: deploy again. 'docker buildx ls' shows where builds go"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    if not Capabilities(platform).runs(variant.platform):
        message = f"{name} was to be built for {platform}, and is for {variant.platform}; nothing was deployed"
        hint = f"install docker buildx, and use a base image that there is for {platform}; or set build.platforms"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    return variant
