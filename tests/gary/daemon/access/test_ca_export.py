"""``gary ca export`` and ``gary ca import``, with real agent processes, certificates and sockets."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from gary.core.access.trust.state import RootSecret
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from tests.gary.daemon.access.test_trust import alive, invite, name
from tests.gary.real_agents import RealAgent

pytestmark = pytest.mark.long

PASSPHRASE = "correct horse battery staple\n"


def succeeds(agent, *words, given=PASSPHRASE):
    done = agent.gary(*words, given=given)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def fails(agent, *words, given=PASSPHRASE):
    done = agent.gary(*words, given=given)
    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    return " ".join(done.stderr.split())


def test_an_import_recovers_a_cluster_that_has_lost_every_holder_of_the_ca_key(tmp_path):
    file = tmp_path / "ca.key"
    with ExitStack() as running:
        lost, survivor, new = (running.enter_context(RealAgent(tmp_path / f"node-{number}")) for number in range(3))
        succeeds(survivor, "join", "--token-file", "-", given=invite(lost, "--no-vouch"))
        assert "does not hold it" in fails(survivor, "ca", "export", str(file))
        printed = succeeds(lost, "ca", "export", str(file), "--json")
        key = lost.client.call(ops.EXPORT_CA)["key"]
        lost_id = next(node["node"] for node in lost.client.call(ops.NODES)["nodes"] if node["name"] == name(lost))
        lost.stop()
        fails(survivor, "invite")

        assert "another cluster" in fails(new, "ca", "import", str(file))
        printed += (imported := succeeds(survivor, "ca", "import", str(file), "--json"))
        assert json.loads(imported) == {"root": json.loads(file.read_text())["root"], "changed": True}
        survivor.stop()
        survivor.start()
        succeeds(survivor, "expel", lost_id)  # It may have stopped before it stored the name.
        succeeds(new, "join", "--token-file", "-", given=invite(survivor))
        survivor.until(lambda: alive(survivor) == {name(survivor), name(new)}, "the new node has not joined")
        root = json.loads(succeeds(survivor, "rotate", "--no-overlap", "--json"))["root"]
        new.until(lambda: new.client.call(ops.TRUST)["certificate"]["root"] == root, "no new certificate")
        assert "the export is out of date" in fails(new, "ca", "import", str(file))

        seen = printed + file.read_text() + "".join(agent.log.read_text() for agent in (lost, survivor, new))
    secret = RootSecret.decode(bytes.fromhex(key))
    assert not any(part in seen for part in (secret.seed.hex(), secret.tls_key.splitlines()[1], PASSPHRASE.strip()))
    assert file.stat().st_mode & 0o777 == 0o600


def test_bad_files_keys_and_passphrases_are_refused_with_the_cause(tmp_path):
    file, other = tmp_path / "ca.key", tmp_path / "other"
    with RealAgent(tmp_path / "node") as agent:
        assert "at least 12 characters" in fails(agent, "ca", "export", str(file), given="short\n")
        succeeds(agent, "ca", "export", str(file))
        assert "File exists" in fails(agent, "ca", "export", str(file))
        assert "passphrase is wrong" in fails(agent, "ca", "import", str(file), given="another passphrase\n")
        assert "No such file" in fails(agent, "ca", "import", str(other))
        other.write_text("[]")
        assert "not an exported CA key" in fails(agent, "ca", "import", str(other))
        other.write_text(json.dumps({**json.loads(file.read_text()), "key": "00"}))
        assert "the file is damaged" in fails(agent, "ca", "import", str(other))

        exported = agent.client.call(ops.EXPORT_CA)
        half = RootSecret(RootSecret.decode(bytes.fromhex(exported["key"])).seed, "no TLS key")
        for key in ("zz", half.encode().hex(), RootSecret(bytes(32), "").encode().hex()):
            with pytest.raises(CommandError, match="cannot import the CA key"):
                agent.client.call(ops.IMPORT_CA, cluster=exported["cluster"], key=key)
        assert "already holds" in succeeds(agent, "ca", "import", str(file))
