"""Builds the package on Debian 13 for arm64, and runs its demo. QEMU emulates each program, on this machine's kernel.

The emulator is registered in a user namespace, which needs Linux 6.7. The machine's own ``binfmt_misc`` is unchanged.
"""

import json
import re
import shlex
import shutil

import pytest

from gary import __version__
from tests.engines.debian_packages import suite
from tests.engines.namespaces import workspace
from tests.engines.releases import REPOSITORY
from tests.engines.requirement import require_debian
from tests.gary.network.guest import EMULATED
from tests.installing.debian import CLEAN, ISOLATED, copy_checkout, run

pytestmark = [*EMULATED, pytest.mark.booted, pytest.mark.timeout(2400)]

PACKAGES = "base-files bash coreutils dash dpkg findutils grep libc-bin make python3 python3-venv sed tar"
LIBRARIES = re.findall(r"[:,] (lib[\w+-]+)", (REPOSITORY / "gary/packaging/debian/control").read_text())
EMULATING = """
mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
sed "s|:/usr/[^:]*:[A-Z]*$|:$0/usr/bin/qemu-aarch64:F|" $0/usr/share/qemu/binfmt.d/qemu-aarch64.conf \\
    > /proc/sys/fs/binfmt_misc/register
mount --rbind /dev $1/dev; mount --rbind /proc $1/proc
ip link set lo up 2> /dev/null || true # It is up unless the network is our own.
exec chroot "$@"
"""


def test_the_package_is_built_and_its_demo_recovers_from_a_lost_node():
    require_debian()
    with workspace() as directory:
        root, emulator = directory / "root", directory / "emulator"
        with suite("trixie") as debian:
            debian.unpack(emulator, "qemu-user")
        with suite("trixie", "arm64") as debian:
            debian.unpack(root, *debian.with_dependencies(*PACKAGES.split(), *LIBRARIES))
        for name in ("etc/hosts", "etc/resolv.conf", "etc/ssl/certs/ca-certificates.crt"):
            shutil.copy(f"/{name}", root / name)

        def emulated(script, *namespaces):
            unshare = (*ISOLATED, "--map-root-user", *namespaces)
            return run(*unshare, "sh", "-ec", EMULATING, emulator, root, *CLEAN, "sh", "-ec", script)

        variables = copy_checkout(root, REPOSITORY)
        emulated(f"export {variables}; make -C /checkout package DIST=/")
        package = shlex.quote(f"/gary_{__version__}_arm64.deb")
        emulated(f"dpkg-deb --fsys-tarfile {package} | tar -x --keep-directory-symlink -C /")
        output = emulated("uname -m; gary demo --runtime process --json 2> /stderr || ! cat /stderr", "--net")
    machine, result = output.split("\n", 1)
    print(result)
    assert (machine, json.loads(result)["runtime"]) == ("aarch64", "process")
