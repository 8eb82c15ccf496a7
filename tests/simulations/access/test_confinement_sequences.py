"""An admin and a key with the role ``deploy`` act on ``shop`` in random order. No planted mark may reach the key.

The marks are in a secret, a network, a volume, an image and the backups of other applications, and in the hosts' files.
The key knows every proof that it has ever seen, and has a grant only for ``shop``.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.effects import CreateContainer, StartContainer
from gary.daemon.access.host_access import StartGuard
from gary.model.errors import CommandError
from gary.runtime.docker.volumes import parse_volumes, plan_volumes
from gary.runtime.errors import StartRefused
from gary.spec import Mount, MountType, Network, Payload, Spec, to_json
from gary.spec.backups import Retention
from gary.spec.external import external_files, secret
from gary.uploads.directories import MountDirs
from tests.gary.daemon.access.test_host_access import WithVolumes
from tests.simulations.access.test_confinement import BACKUP, OWN, PROXY, TOKEN, by_admin, relative, volume
from tests.simulations.access.test_roles import Scene
from tests.simulations.support import app, first_of

pytestmark = pytest.mark.long

STEPS = 40
INVOICES = Mount(MountType.VOLUME, "invoices", "/invoices", external_name="shop_invoices")
ZONE = Mount(MountType.BIND, "/etc/localtime", "/zone", read_only=True)
UPLOAD = Mount(MountType.BIND, "/root", "/upload", read_only=True, payload=Payload.of(b""))
HARMLESS = [{}, {"user": "nobody"}, {"mounts": (volume("db_data"),)}, {"mounts": (ZONE, relative("data"))}]
MARKED = [{"files": (TOKEN,)}, {"networks": ("proxy",)}, {"image": "billing-web"}, {"privileged": True}]
VOLUMES = [
    {"mounts": (volume("invoices"),)},
    {"mounts": (volume("invoices"),), "is_confined": True, "approved_volumes": ("shop_invoices",)},
    {"mounts": (INVOICES,)},
]
PATHS = [
    {"mounts": (Mount(MountType.BIND, "/var/lib/gary-apps/billing/data", "/x"),)},
    {"mounts": (Mount(MountType.BIND, f"{OWN}/data/link", "/x"),)},
    {"mounts": (replace(ZONE, read_only=False),)},
    {"mounts": (ZONE,), "include_data": ("/zone",)},
    {"mounts": (UPLOAD,), "include_data": ("/upload",)},
    {"pid_mode": "host"},
]
BACKUPS = [
    BACKUP,
    BACKUP,
    BACKUP,
    None,
    replace(BACKUP, keep=Retention(last=1)),
    replace(BACKUP, repository="/billing"),
]


class Engines:
    """Applies the hosts' real checks of volumes to each start, and records the applications that have mounted each."""

    watches = (CreateContainer, StartContainer)

    def __init__(self):
        self.volumes, self.users, self.refusals = {}, {}, 0

    def performs(self, cluster, host, effect):
        service, present = effect.request.service, self.volumes.setdefault(host.name, [])
        mounts = tuple(mount for mount in service.mounts if mount.type is MountType.VOLUME)
        request, runtime = replace(effect.request, service=replace(service, mounts=mounts)), WithVolumes()
        runtime.present = parse_volumes(present, (), {})

        async def start():
            async with StartGuard(host.policy, MountDirs.of(Path("/nowhere"))).admit(runtime, request):
                return plan_volumes(request, mounts, present, (), {}, str)

        try:
            plan = asyncio.run(start())
        except StartRefused:
            self.refusals += 1
            return
        present += plan.missing
        for mount in plan.mounts:
            self.users.setdefault((host.name, mount.external_name), set()).add(request.application)

    def wrote(self, cluster, host, writes):
        pass


def marks(spec: Spec) -> set[str]:
    """Return what the containers of ``spec`` can reach outside their application, apart from volumes."""
    found = {file.external for file in external_files(spec)} | {network.external_name for network in spec.networks}
    for service in spec.services:
        found |= {service.image} - {"img"} | ({"the host"} if service.privileged or service.pid_mode else set())
        for mount in (each for each in service.mounts if each.type is MountType.BIND):
            is_read = mount.read_only and mount.target not in service.include_data
            if mount.source != f"{OWN}/data" and not (is_read and (mount.payload or mount.source == ZONE.source)):
                found.add(mount.source)
    return found


@pytest.mark.parametrize("seed", [1, 2, 3, *first_of(*range(4, 40))])
def test_no_mark_reaches_the_key(seed):
    rng, scene, engines = random.Random(seed), Scene(), Engines()
    cluster = scene.cluster
    cluster.watch(engines)
    by_admin(scene, secret("token", b"mark"))
    billing = app(2, name="billing", resilience=2, replicas_per_node_max=1, mounts=(INVOICES,))
    by_admin(scene, replace(app(0, name="gateway", resilience=2, networks=("proxy",)), networks=(PROXY,)))
    by_admin(scene, replace(scene.spec, backup=BACKUP))
    scene.grant("deploy")
    proof, accepted, billing_step = "", 0, rng.randrange(STEPS // 2)

    def spec(service, backup=BACKUP):
        networks = (Network("proxy", external_name="proxy", key=proof),) if "networks" in service else ()
        return to_json(replace(scene.changed(**service), networks=networks, backup=backup))

    for step in range(STEPS):
        if step == billing_step:
            by_admin(scene, billing)
        before, earlier = scene.state.spec, rng.randint(1, scene.state.number(scene.state.effective))
        action = rng.choice(
            ["admin", "admin restarts", "deploy", "deploy", "deploy", "rollback", "rollback", "restart"]
        )
        with contextlib.suppress(CommandError):
            if action == "admin":
                cluster.answer(scene.first, "deploy", {"spec": spec(rng.choice([*HARMLESS[:3], *MARKED]))})
                proof = next((network.key for network in scene.state.spec.networks), proof)
            elif action == "admin restarts":
                cluster.answer(scene.first, "restart", {"app": "shop"})
            elif action == "deploy":
                change = rng.choice(rng.choice([HARMLESS, MARKED, VOLUMES, PATHS]))
                scene.run("deploy", spec=spec(change, rng.choice(BACKUPS)))
            else:
                scene.run(action, app="shop", generation=earlier)
        cluster.run(rng.choice([0.5, 5.0]))
        if action != "admin":
            accepted += scene.state.spec != before
            assert marks(scene.state.spec) <= marks(before), (step, action)
            assert scene.state.spec.backup == BACKUP, (step, action)
        assert not [place for place, users in engines.users.items() if len(users) > 1], (step, action)
    assert accepted
    assert engines.refusals or {"billing"} in engines.users.values()
