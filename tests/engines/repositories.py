"""An empty restic repository that opens at once. One from ``restic init`` takes half a second for each command."""

from __future__ import annotations

import base64
import hashlib
import json
import os
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305


def create_repository(path: Path, password: str) -> None:
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (path / name).mkdir(parents=True)
    salt, master = os.urandom(64), os.urandom(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=128, r=1, p=1, dklen=64)
    keys = {"encrypt": _text(master[:32]), "mac": {"k": _text(master[32:48]), "r": _text(master[48:])}}
    key = {"kdf": "scrypt", "N": 128, "r": 1, "p": 1, "salt": _text(salt), "data": _text(_sealed(derived, keys))}
    file = json.dumps(key).encode()
    (path / "keys" / hashlib.sha256(file).hexdigest()).write_bytes(file)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "2b6fb7e16b3c8b"}
    (path / "config").write_bytes(_sealed(master, config))


def _sealed(key: bytes, value: object) -> bytes:
    """Return ``value`` as JSON, encrypted with AES-256-CTR and authenticated with Poly1305-AES."""
    nonce = os.urandom(16)
    ciphertext = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(json.dumps(value).encode())
    pad = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    return nonce + ciphertext + Poly1305.generate_tag(key[48:] + pad, ciphertext)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()
