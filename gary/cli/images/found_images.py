"""Pin the images that only another host had at an application's first deploy, so that they are copied.

Only members may learn an image's name, and a new application has one member. Once its replicas run, the hosts that had
the image are members too. The same file then resolves it, and replaces no container.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client, brief_status
from gary.cli.deploy.deploy_steps import wait_for_replication
from gary.cli.images.local_artifacts import prepare_artifacts
from gary.cli.terminal import print_stderr, progress_message
from gary.cli.uploads.deploy_bundle import create_bundle
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.compose import Application
from gary.spec import RuntimeName, to_json

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


def pin_found_images(agent: Client, application: Application, first: DeployReply, timeout_s: float) -> None:
    """Repeat the deploy that ``first`` has answered if it left an image unpinned, and wait for that image's copies."""
    spec, pinned = application.spec, {image["name"] for image in first.get("images", ())}
    missing = {each.image for each in spec.services if each.image and each.runtime is not RuntimeName.PROCESS} - pinned
    if not missing or brief_status(agent, spec.name)["generation"] != first["generation"]:
        return
    kept = dict.fromkeys(service.name for service in spec.services if service.image in pinned)
    with contextlib.ExitStack() as temporary_files, progress_message("looking for the images on the hosts"):
        spool = PayloadSpool(temporary_files)
        bundle = create_bundle(application, agent, {"dry_run": False}, spool)
        local = prepare_artifacts(application, agent, spool, bundle.blobs, build=False, dry_run=False, kept=kept)
        second = agent.deploy({"spec": to_json(bundle.spec)}, local)
    for name in sorted(missing.intersection(image["name"] for image in second.get("images", ()))):
        print_stderr(f"note: a host had {name}; all hosts will now use that image")
    wait_for_replication(agent, second, timeout_s)
