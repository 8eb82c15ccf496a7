"""Gets the Debian package of this version onto a host, without installing it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from gary import __version__
from gary.cli.exit_codes import BadInput
from gary.cli.setup.own_code import own_code
from gary.cli.setup.progress import Steps
from gary.cli.setup.session import Host

_UPLOAD: Final = "/var/cache/gary-setup/upload"


def provide_package(host: Host, file: Path | None, steps: Steps) -> None:
    """Upload ``file``, or let the host build the package. Raises ``BadInput`` or ``CommandError``."""
    try:
        content = own_code() if file is None else file.read_bytes()
    except OSError as error:
        raise BadInput(f"cannot read {error.filename}: {error.strerror}") from error
    with steps.step(host.name, "uploading the package" if file else "building the package"):
        host.shell.run("prepare_the_upload")
        host.shell.upload(content, _UPLOAD)
        if file is None:
            host.shell.run("build_the_package", host.facts.python)
        host.shell.run("use_the_package", __version__)
