"""``gary ca export`` and ``import``: back up the cluster's CA key in an encrypted file, and bring it back.

The file is JSON. ``key`` is encrypted, and ``cluster`` and ``root`` say what it belongs to.
"""

import json
import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import Group, subcommand
from gary.cli.terminal import print_json, print_result, print_stderr, print_stdout
from gary.protocol import operations as ops

PASSPHRASE_LENGTH_MIN = 12
FILE_SIZE_BYTES_MAX = 16 * 1024
_KIND = "gary CA key 1"
_EXPORT_EXAMPLE = "gary ca export ca.key < passphrase.txt"
_IMPORT_EXAMPLE = "gary ca import ca.key < passphrase.txt"


@subcommand(_EXPORT_EXAMPLE, name="export")
def export_key(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to create.")],
    as_json: AsJson = False,
) -> None:
    """Save the cluster's CA key in an encrypted file.

    The passphrase is the first line of standard input. Run this on a node that holds the key, and again after each
    'gary rotate'. Anyone who has the file and the passphrase controls the cluster.
    """
    from gary.core.access.trust.keys import seal_with_passphrase

    passphrase = _passphrase(_EXPORT_EXAMPLE)
    if len(passphrase) < PASSPHRASE_LENGTH_MIN:
        message = f"invalid passphrase: expected at least {PASSPHRASE_LENGTH_MIN} characters"
        raise BadInput(message, hint="create one with 'openssl rand -base64 24'")
    answer = client(context).call(ops.EXPORT_CA)
    about = {"cluster": answer["cluster"], "root": answer["root"]}
    sealed = seal_with_passphrase(passphrase, bytes.fromhex(answer["key"]), os.urandom)
    _create(file, json.dumps({"kind": _KIND, **about, "key": sealed.hex()}, indent=2) + "\n")
    if as_json:
        print_json({**about, "file": str(file)})
        return
    print_stdout(f"saved the key of {about['root']} in {file}")
    print_stderr("keep the file outside the cluster, and export again after each 'gary rotate'")


@subcommand(_IMPORT_EXAMPLE, name="import")
def import_key(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file from 'gary ca export'.")],
    as_json: AsJson = False,
) -> None:
    """Give this node the CA key from an exported file.

    The passphrase is the first line of standard input. Use this if all nodes that held the key are lost. This node can
    then invite and expel nodes, and rotate the key.
    """
    from gary.core.access.trust.keys import BadSeal, open_with_passphrase

    cluster, sealed = _read(file)
    try:
        key = open_with_passphrase(_passphrase(_IMPORT_EXAMPLE), sealed)
    except BadSeal as error:
        message = f"cannot decrypt {file}: the passphrase is wrong, or the file is damaged"
        raise BadInput(message, hint="use the passphrase that you gave to 'gary ca export'") from error
    answer = client(context).call(ops.IMPORT_CA, cluster=cluster, key=key.hex())
    outcome = f"this node {'now' if answer['changed'] else 'already'} holds the key of {answer['root']}"
    print_result(answer, outcome, as_json=as_json)


def _passphrase(usage: str) -> bytes:
    if sys.stdin is None or sys.stdin.isatty():
        message = "the passphrase must come from a file or a pipe, so that it is not visible on the screen"
        raise BadInput(message, hint=usage)
    return sys.stdin.buffer.readline(FILE_SIZE_BYTES_MAX).rstrip(b"\r\n")


def _create(file: Path, content: str) -> None:
    """Write a file that only its owner can read. An existing one may be the only backup, so it is never replaced."""
    try:
        with open(file, "x", encoding="ascii", opener=lambda path, flags: os.open(path, flags, 0o600)) as stream:
            stream.write(content)
            stream.flush()
            os.fsync(stream.fileno())
    except OSError as error:
        hint = "choose a new file name in a directory that you can write to"
        raise BadInput(f"cannot create {file}: {error.strerror}", hint=hint) from error


def _read(file: Path) -> tuple[str, bytes]:
    """Return the cluster ID and the encrypted key in an exported file."""
    hint = "use a file from 'gary ca export'"
    try:
        with file.open("rb") as stream:
            match json.loads(stream.read(FILE_SIZE_BYTES_MAX)):
                case {"kind": kind, "cluster": str(cluster), "key": str(key)} if kind == _KIND:
                    return cluster, bytes.fromhex(key)
        raise ValueError("a field is missing")
    except OSError as error:
        raise BadInput(f"cannot read {file}: {error.strerror}", hint=hint) from error
    except (ValueError, RecursionError) as error:
        raise BadInput(f"cannot read {file}: it is not an exported CA key", hint=hint) from error


GROUP = Group(
    "ca",
    help="Back up or restore the key of the certificate authority.",
    examples=(_EXPORT_EXAMPLE, _IMPORT_EXAMPLE),
    subcommands=(export_key, import_key),
)
