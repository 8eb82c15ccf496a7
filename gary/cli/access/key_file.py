"""Load the operator key, with which the CLI signs commands for other nodes. The key file is created on first use."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from gary.model.errors import GaryError
from gary.system.default_paths import expanded, user_config_dir
from gary.text.shell_commands import shell_command
from gary.text.text_files import TextFileError, read_text

if TYPE_CHECKING:
    from gary.core.access.trust.keys import KeyPair

VARIABLE = "GARY_OPERATOR_KEY"
FILE_NAME = "operator.key"


class UnusableKey(GaryError):
    """The operator key file is unreadable, invalid or readable by other users. The message includes the fix."""


def default_key_file(environment: Mapping[str, str]) -> Path:
    """Return ``$GARY_OPERATOR_KEY``, or else ``gary/operator.key`` in the user's XDG configuration directory."""
    if given := environment.get(VARIABLE):
        return expanded(given)
    return user_config_dir(environment) / FILE_NAME


def load_key(file: Path) -> KeyPair:
    """Return the key pair in ``file``, creating the file if it does not exist. Raises ``UnusableKey``."""
    from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair

    try:
        if not file.exists():
            _create_key(file, SEED_SIZE_BYTES)
        mode = stat.S_IMODE(file.stat().st_mode)
        text = read_text(file).strip()
    except TextFileError as error:
        raise UnusableKey(f"the operator key file {file} {error}") from error
    except OSError as error:
        raise UnusableKey(f"cannot use the operator key file {file}: {error}") from error
    if mode & 0o077:
        fix = shell_command("chmod 600 {}", file.absolute())
        raise UnusableKey(f"the operator key file {file} is accessible to other users (mode {mode:04o}); run: {fix}")
    try:
        seed = bytes.fromhex(text)
    except ValueError:
        seed = b""
    if len(seed) != SEED_SIZE_BYTES:
        raise UnusableKey(
            f"invalid operator key in {file}: expected {2 * SEED_SIZE_BYTES} hexadecimal digits. Restore the file "
            "from a backup. If you move it away, the next command creates a new key without the old key's "
            "permissions"
        )
    return KeyPair(seed)


def _create_key(file: Path, size_bytes: int) -> None:
    """Write a new random key to ``file`` atomically. If several commands race, the first key wins."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    temporary = file.with_name(f"{file.name}.{os.urandom(8).hex()}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "w") as content:
            content.write(os.urandom(size_bytes).hex() + "\n")
            content.flush()
            os.fsync(content.fileno())
        try:
            os.link(temporary, file)
        except FileExistsError:
            return
    finally:
        temporary.unlink()
