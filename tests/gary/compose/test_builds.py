"""Tests of parsing the ``build`` key. Nothing is built."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.cli.images.building import command
from gary.compose import Application, ComposeErrors, Source, read


def application(services: str, directory: Path = Path("/shop")) -> Application:
    return read([Source(directory / "compose.yaml", f"name: shop\nservices: {{{services}}}")], {"GIVEN": "1"}.get)


def test_an_image_without_a_name_gets_the_compose_default_name() -> None:
    found = application("my.web: {build: absent}, own: {image: 'x:1', build: 'git@example.org:x.git#main'}")
    assert [service.image for service in found.spec.services] == ["shop-my.web", "x:1"]
    assert [build.context for build in found.builds] == ["/shop/absent", "git@example.org:x.git#main"]


def test_every_build_key_is_passed_to_docker_and_a_base_image_is_built_first() -> None:
    _, build = application("""web: {build: {
        context: web, dockerfile: other, args: [A=b, GIVEN, UNSET], cache_from: [c], cache_to: [d], isolation: default,
        entitlements: [network.host], extra_hosts: {h: 10.0.0.1}, labels: {l: m}, network: host, no_cache: true,
        no_cache_filter: [s, t],
        privileged: true, provenance: mode=max, pull: true, sbom: true, shm_size: 1k, ssh: [default, k=key], tags: [t],
        target: last, ulimits: {nofile: 9}, additional_contexts: {a: ../a, b: 'service:z'}}}, z: {build: .}""").builds
    assert " ".join(command(build, "linux/arm64", "shop-web", {"z": "shop-z"}, has_buildx=True)) == (
        "docker buildx build --load --platform=linux/arm64 --tag=shop-web --file=/shop/web/other --build-arg=A=b "
        "--build-arg=GIVEN=1 --cache-from=c --cache-to=d --allow=network.host --add-host=h:10.0.0.1 --label=l=m "
        "--network=host --no-cache --no-cache-filter=s --no-cache-filter=t "
        "--allow=security.insecure --provenance=mode=max --pull --sbom=true --shm-size=1024 "
        "--ssh=default --ssh=k=/shop/key --tag=t --target=last --ulimit=nofile=9:9 --build-context=a=/a "
        "--build-context=b=docker-image://shop-z /shop/web"
    )


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ("build: [a]", "expected a mapping"),
        ("build: {contxt: a}", "Did you mean context"),
        ("build: {secrets: [a]}", "undeclared secret"),
        ("build: {dockerfile: a, dockerfile_inline: b}", "cannot be combined with dockerfile"),
        ("build: {platforms: [arm64]}, platform: amd64", "does not include the service's platform linux/amd64"),
        ("build: {additional_contexts: [a=service:web]}", "circular build contexts"),
        ("build: {additional_contexts: [a=service:db]}", "does not refer to a service with a build section"),
        ("build: ., command: a, x-gary: {runtime: process}", "a process has no image"),
    ],
)
def test_a_mistake_is_reported_once(service: str, reason: str) -> None:
    with pytest.raises(ComposeErrors, match=reason) as raised:
        application(f"web: {{{service}}}")
    assert len(raised.value.errors) == 1
