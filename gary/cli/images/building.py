"""Build images with ``docker buildx``, or with ``docker build`` if buildx is missing, and show their progress.

Each platform is built separately, because Docker's classic image store cannot hold multi-platform images.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack
from contextvars import copy_context
from dataclasses import replace
from pathlib import Path
from typing import Final

from gary.cli.containers.failed_container_logs import plain
from gary.cli.images.build_batches import batches
from gary.cli.images.build_contexts import dockerfile
from gary.cli.images.build_plans import build_error
from gary.cli.images.docker import Docker
from gary.cli.terminal import print_stderr, progress_message, stderr_is_terminal
from gary.compose import Build
from gary.compose.builds import SERVICE_CONTEXT_PREFIX, Option
from gary.core.host.capabilities import Capabilities
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec, Variant

AT_ONCE_MAX: Final = 4
"""How many builds run at the same time. Each may take as much memory as a compiler."""
_BUILDX_ONLY_KEYS: Final = frozenset(
    {"cache_to", "entitlements", "no_cache_filter", "privileged", "provenance", "sbom", "ssh"}
)
_SECRET_VARIABLE: Final = "GARY_BUILD_SECRET_"
"""The prefix of the environment variables that pass build secrets. Arguments would be visible to every user."""
_LINES_KEPT: Final = 40
_STEP: Final = re.compile(r"Step (\d+)/\d+ : ")
_HEADING: Final = re.compile(r"(?:#\d+ (?=\[|exporting to)|(?=Step \d+/\d+ : ))(.*)")
_LINE: Final = re.compile(r"^ *(\d+) \| >>> |parse error (?:on )?line (\d+)", re.MULTILINE)
_QUOTED: Final = re.compile(r"^ > \[[^]]*\] (.*):$", re.MULTILINE)
_VARIABLE: Final = re.compile(r"\$\{[^}]*\}|\$\w+")

Built = dict[str, list[Variant]]
"""Maps each image name to the images that were built for it, one per platform."""


def check_tool(builds: Sequence[Build], docker: Docker) -> None:
    """Raise an error if Docker is not installed, or if a build needs ``docker buildx`` and that is missing."""
    if not docker.is_installed:
        message = f"cannot build {builds[0].service}: the docker command is not installed; nothing was deployed"
        hint = "install Docker, deploy from a machine that has it, or use --no-build to deploy existing images"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    for build in builds:
        keys = sorted({option.key for option in build.options if option.value != "false"} & _BUILDX_ONLY_KEYS)
        keys += ["additional_contexts"] if build.contexts else []
        keys += ["secrets"] if build.secrets else []
        if keys and not docker.has_buildx:
            raise build_error(build, f"uses {', '.join(keys)}, which requires docker buildx", "Install buildx")


def build_all(wanted: Mapping[Build, Sequence[str]], spec: Spec, docker: Docker, *, is_verbose: bool = False) -> Built:
    """Build each image for the platforms in ``wanted``: equal ones once, and independent ones at the same time.

    The engine's native platform is built last, so that the image's tag refers to that build afterwards. The log
    of a build is shown if it fails, or as it is written with ``is_verbose``.
    """
    images = {service.name: service.image for service in spec.services}
    platforms: dict[str, set[str]] = {image: set() for image in images.values()}
    for build in reversed(list(wanted)):
        platforms[build.image].update(wanted[build] or [docker.platform])
        for base in build.bases:
            platforms[images[base]] |= platforms[build.image]
    built: Built = {build.image: [] for build in wanted}
    for platform in sorted(set().union(*platforms.values()), key=lambda other: (other == docker.platform, other)):
        due = {build.image: build for build in wanted if platform in platforms[build.image]}
        names = {image: _platform_tag(image, platform) if len(platforms[image]) > 1 else image for image in due}
        dockerfiles = {build: _dockerfile_text(build) for build in due.values()}
        for batch in batches(dockerfiles, images, has_buildx=docker.has_buildx):
            runs = [_Run(equal, platform, names, images, has_buildx=docker.has_buildx) for equal in batch]
            _finish_all(runs, docker, is_verbose=is_verbose)
            for run in runs:
                variant = _verify_built(names[run.builds[0].image], run.id, platform, docker)
                for build in run.builds:
                    built[build.image].append(variant)
    return built


def command(build: Build, platform: str, name: str, images: Mapping[str, str], *, has_buildx: bool) -> list[str]:
    """Return the ``docker`` command line that builds one image for one platform.

    ``name`` is an additional tag, and ``images`` maps service names to images. An inline Dockerfile is read from stdin.
    """
    arguments = ["docker", "buildx", "build", "--load"] if has_buildx else ["docker", "build", "--force-rm"]
    arguments += [f"--platform={platform}", *(f"--tag={tag}" for tag in sorted({build.image, name}))]
    if file := "-" if build.inline else dockerfile(build) or build.dockerfile:
        arguments.append(f"--file={file}")
    for option in build.options:
        if has_buildx or option.key not in _BUILDX_ONLY_KEYS:
            arguments.append(option.flag if option.value is None else f"{option.flag}={option.value}")
    of_services = {SERVICE_CONTEXT_PREFIX + service: f"docker-image://{image}" for service, image in images.items()}
    arguments += [f"--build-context={key}={of_services.get(source, source)}" for key, source in build.contexts]
    for index, (id, declared) in enumerate(build.secrets):
        source = f"src={declared.path}" if declared.path else f"env={_SECRET_VARIABLE}{index}"
        arguments.append(f"--secret={_csv_field(f'id={id}')},{_csv_field(source)}")
    return [*arguments, build.context]


def _csv_field(text: str) -> str:
    """Quote ``text`` as a CSV field, because buildx parses the value of ``--secret`` as CSV."""
    return '"' + text.replace('"', '""') + '"' if {",", '"'}.intersection(text) else text


def _failed_line(text: str, step: int, output: str) -> int | None:
    """Return the number of the line in the Dockerfile ``text`` at which a build failed, or None if it is unknown.

    BuildKit prints the line number, older BuildKit quotes the instruction, and the classic builder prints the ``step``.
    """
    if named := _LINE.search(output):
        return int(named[1] or named[2])
    instructions = _instructions(text)
    if quoted := _QUOTED.search(output):
        patterns = {
            line: ".*".join(map(re.escape, _VARIABLE.split(instruction))) for line, instruction in instructions.items()
        }
        lines = [line for line, pattern in patterns.items() if re.fullmatch(pattern, "".join(quoted[1].split()))]
        return lines[0] if len(lines) == 1 else None
    return list(instructions)[step - 1] if 0 < step <= len(instructions) else None


def _instructions(text: str) -> dict[int, str]:
    """Map the starting line number of each instruction in a Dockerfile to the instruction without whitespace."""
    found: dict[int, str] = {}
    first, is_continued = 0, False
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            first, is_continued = first if is_continued else number, line.endswith("\\")
            found[first] = found.get(first, "") + "".join(line.removesuffix("\\").split())
    return found


def _platform_tag(image: str, platform: str) -> str:
    return f"{image}{'-' if ':' in image.rpartition('/')[2] else ':'}{platform.replace('/', '-')}"


class _Run:
    """One ``docker`` command, which makes the images of equal ``builds``. ``names`` has a further tag for each image.

    After ``finish``, ``id`` is the image ID that Docker has reported, or empty if it has reported none.
    """

    def __init__(
        self,
        builds: Sequence[Build],
        platform: str,
        names: Mapping[str, str],
        images: Mapping[str, str],
        *,
        has_buildx: bool,
    ) -> None:
        first, *others = self.builds = builds
        self.platform = platform
        self.id = ""
        self.log: list[str] = []
        self.step = 0
        tags = [Option("tags", "--tag", tag) for each in others for tag in sorted({each.image, names[each.image]})]
        tags += [option for each in others for option in each.options if option.key == "tags"]
        merged = replace(first, options=(*first.options, *tags))
        self._arguments = command(merged, platform, names[first.image], images, has_buildx=has_buildx)
        self._has_buildx = has_buildx
        self._lock = threading.Lock()
        self._process: subprocess.Popen[str] | None = None
        self._is_cancelled = False

    def finish(self, label: str, *, is_verbose: bool) -> bool:
        """Run the command, and return whether it has succeeded. ``label`` precedes the name of each slow step."""
        # No subdirectory: Docker installed as a snap has a private /tmp, in which that directory would not exist.
        id_file = Path(tempfile.gettempdir(), f"gary-build-{os.urandom(8).hex()}")
        try:
            with self._lock:
                if self._is_cancelled:
                    return False
                print_stderr(f"building {', '.join(build.image for build in self.builds)} for {self.platform}")
                process = self._process = self._start(id_file, is_verbose=is_verbose)
            with process:
                self.log, self.step = _follow(process.stdout or (), label, is_verbose=is_verbose)
            self.id = id_file.read_text().strip() if id_file.exists() else ""
            return process.returncode == 0
        finally:
            id_file.unlink(missing_ok=True)

    def cancel(self) -> None:
        """End the command, or keep it from starting. Any thread may call this."""
        with self._lock:
            self._is_cancelled = True
            if self._process is not None:
                self._process.terminate()

    def _start(self, id_file: Path, *, is_verbose: bool) -> subprocess.Popen[str]:
        build, (*options, context) = self.builds[0], self._arguments
        # In a terminal, buildx draws its own progress and shows the failed step.
        output = sys.stderr if is_verbose and self._has_buildx and stderr_is_terminal() else subprocess.PIPE
        environment = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1", **os.environ}
        environment |= {
            f"{_SECRET_VARIABLE}{index}": secret.value or "" for index, (_, secret) in enumerate(build.secrets)
        }
        with tempfile.TemporaryFile() as inline:
            inline.write(build.inline.encode())
            inline.seek(0)
            arguments = [*options, f"--iidfile={id_file}", context]
            return subprocess.Popen(
                arguments, stdin=inline, stdout=output, stderr=subprocess.STDOUT, errors="replace", env=environment
            )


def _finish_all(runs: Sequence[_Run], docker: Docker, *, is_verbose: bool) -> None:
    """Run the commands at the same time, unless their logs are shown. The first failure ends the others, and raises."""

    def finish(run: _Run) -> bool:
        return run.finish(f"{run.builds[0].service}: " if len(runs) > 1 else "", is_verbose=is_verbose)

    if is_verbose or len(runs) == 1:
        failed = next((run for run in runs if not finish(run)), None)
    else:
        pool = ThreadPoolExecutor(AT_ONCE_MAX)
        try:
            calls = {pool.submit(copy_context().run, finish, run): run for run in runs}
            failed = next((calls[call] for call in as_completed(calls) if not call.result()), None)
        finally:
            for run in reversed(runs):  # Those that wait come first, or they would take a cancelled one's place.
                run.cancel()
            pool.shutdown()
    if failed is not None:
        print_stderr(*(f"  {plain(line)}" for line in failed.log if not is_verbose))
        raise _failure(failed, docker)


def _failure(run: _Run, docker: Docker) -> CommandError:
    build, last = run.builds[0], run.log[-_LINES_KEPT:]
    hint = f"see the build output above; fix the Dockerfile, or 'build' at {build.place.file}:{build.place.line}"
    if not Capabilities(docker.platform).runs(run.platform):
        hint += (
            f". Docker needs QEMU to run build steps for {run.platform}; you can exclude that platform with "
            "build.platforms"
        )
    message = f"the build of {build.service} failed{_failure_location(build, run.step, last)}; nothing was deployed"
    return CommandError(ErrorCode.UNAVAILABLE, message, hint, {"output": last})


def _follow(output: Iterable[str], label: str, *, is_verbose: bool) -> tuple[list[str], int]:
    """Return a build's log, and the classic builder's last step. Meanwhile name each step that takes a while."""
    log: list[str] = []
    step, named = 0, set[str]()
    with ExitStack() as progress:
        for line in filter(None, map(str.rstrip, output)):
            log.append(line)
            if (begun := _STEP.match(line)) and int(begun[1]) == step + 1:
                step += 1
            if is_verbose:
                print_stderr(f"  {plain(line)}")
            elif (heading := _HEADING.match(line)) and line not in named:  # BuildKit repeats it after another step.
                named.add(line)
                progress.close()
                progress.enter_context(progress_message(f"  {label}{plain(heading[1])}"))
    return log, step


def _dockerfile_text(build: Build) -> str:
    """Return an empty string if the Dockerfile is remote or unreadable."""
    file = dockerfile(build)
    return file.read_text("utf-8-sig", "replace") if file and os.access(file, os.R_OK) else build.inline


def _failure_location(build: Build, step: int, output: Iterable[str]) -> str:
    file, line = dockerfile(build), _failed_line(_dockerfile_text(build), step, "\n".join(output))
    if line is None:
        return ""
    if file and file.is_relative_to(Path.cwd()):
        file = file.relative_to(Path.cwd())
    return f" at {file}:{line}" if file else f" at line {line} of its Dockerfile"


def _verify_built(name: str, id: str, platform: str, docker: Docker) -> Variant:
    pin = docker.look(name)
    if pin is None:
        message = f"image {name} was built, but is not in the local Docker engine; nothing was deployed"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "check the active builder with 'docker buildx ls'")
    variant = pin.variants[0]
    if id and not docker.is_known_as(variant, id):
        message = f"the tag {name} does not refer to the image that was just built ({id[:19]}); nothing was deployed"
        hint = (
            "another build may have overwritten the tag: deploy again, or check the active builder with 'docker "
            "buildx ls'"
        )
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    if not Capabilities(platform).runs(variant.platform):
        message = f"image {name} was built for {variant.platform} instead of {platform}; nothing was deployed"
        hint = f"install docker buildx and use a base image that is available for {platform}, or set build.platforms"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
    return variant
