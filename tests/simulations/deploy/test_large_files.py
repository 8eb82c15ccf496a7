"""The work of the CLI and the agents grows in proportion to a file, and a file beyond a limit is refused early."""

from __future__ import annotations

import cProfile
import io

import pytest

from gary.compose import ComposeErrors, load
from gary.spec import Mount, MountType, Service, Spec, SpecError, from_json, to_json
from gary.spec.limits import MOUNTS_MAX, SERVICES_MAX
from tests.benchmarks.calls import Work
from tests.large_files import SHAPES, chain, services, written
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, long, soak

FEW, FACTOR = 6, 4
IN_CI = ("own relative paths", "shared volumes", "chain of volumes_from", "replicated volumes")


def calls_of(action):
    """Count the calls of Gary's own functions."""
    with cProfile.Profile() as profile:
        action()
    return Work(profile, 1).calls


def calls_of_a_deploy(file, directory, *flags, run_s=0.0):
    cluster, errors = cluster_of(2, 1, has_private_networks=True), io.StringIO()

    def deploy():
        code, _ = run_gary(cluster, cluster.hosts[0], "deploy", str(written(file, directory)), *flags, errors=errors)
        assert code == 0, errors.getvalue()
        cluster.run(run_s)

    return calls_of(deploy)


@pytest.mark.parametrize("shape", [(long if shape in IN_CI else soak)(shape) for shape in SHAPES])
def test_planning_a_deploy_takes_work_in_proportion_to_the_file(shape, tmp_path):
    counts = (2, FEW, FEW * FACTOR)  # The first run imports the modules.
    _, few, many = (calls_of_a_deploy(SHAPES[shape](count), tmp_path, "--dry-run") for count in counts)
    assert many < few * FACTOR * 1.1


@pytest.mark.long
def test_starting_services_with_data_takes_work_in_proportion_to_their_mounts(tmp_path):
    files = (SHAPES["own volumes"](count) for count in (2, FEW, FEW * 3))
    _, few, many = (calls_of_a_deploy(file, tmp_path, "--detach", run_s=8.0) for file in files)
    assert many < few * 3 * 1.1


def mounting(count):
    return services(count, lambda n: {"volumes": [f"/srv/{n}/{k}:/m{k}" for k in range(20)]})


BEYOND = {
    "too many mounts": lambda: mounting(SERVICES_MAX),
    "too many domains: 30000": lambda: services(
        1, lambda _: {"x-gary": {"domain": [f"d{k}.example.com" for k in range(30_000)]}}
    ),
    "volumes_from is nested more than 32": lambda: SHAPES["chain of volumes_from"](SERVICES_MAX),
    "extends is nested more than 32": lambda: chain(SERVICES_MAX, lambda before: {"extends": before}),
    "expand to more than": lambda: services(
        100, lambda n: {"volumes_from": [f"s{other}" for other in range(n)]} if n else {"volumes": ["/srv/a:/a"]}
    ),
}


@pytest.mark.parametrize("reason", [soak(reason) if "expand" in reason else long(reason) for reason in BEYOND])
def test_a_file_beyond_a_limit_is_refused_before_it_is_checked(reason, tmp_path):
    path = written(BEYOND[reason](), tmp_path)

    def refused():
        with pytest.raises(ComposeErrors, match=reason):
            load(path, {})

    assert calls_of(refused) < 1_500_000


def test_an_agent_refuses_too_many_mounts_too():
    mounts = tuple(Mount(MountType.TMPFS, "", f"/m{number}") for number in range(MOUNTS_MAX // 2))
    pair = (Service("a", image="img", mounts=mounts), Service("b", image="img", mounts=mounts))
    assert from_json(to_json(Spec("shop", pair)))
    with pytest.raises(SpecError, match=f"too many mounts: {MOUNTS_MAX + 1}"):
        from_json(to_json(Spec("shop", (*pair, Service("c", image="img", mounts=mounts[:1])))))
