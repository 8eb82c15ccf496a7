"""Update a table of MariaDB in a QEMU guest while Gary tries to rewrite its aged data. Print what was rewritten."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

from gary.volumes.replication import ageing

LOAD_S = 25.0
_ROOT = Path("/run/maria")
_PREPARE = f"""
modprobe --all loop btrfs
truncate -s 1G /run/image; mkfs.btrfs -q -m single /run/image; mkdir {_ROOT}
mount -o loop,noatime,flushoncommit,max_inline=0 /run/image {_ROOT}
"""
_OPTIONS = f"""--no-defaults --bootstrap --user=root --datadir={_ROOT} --innodb-flush-method=O_DIRECT
    --innodb-log-file-size=8M --innodb-buffer-pool-size=8M"""
_SQL = f"""CREATE DATABASE shop;
USE shop;
CREATE TABLE t (id INT PRIMARY KEY, n INT, pad VARCHAR(4000));
INSERT INTO t SELECT seq, 0, REPEAT('x', 4000) FROM seq_1_to_4000;
SET @until = SYSDATE() + INTERVAL {LOAD_S} SECOND;
WHILE SYSDATE() < @until DO SET @id = CEIL(RAND() * 4000); UPDATE t SET n = n + 1 WHERE id = @id; END WHILE;
SELECT SUM(n) FROM t INTO OUTFILE '/run/updates';
"""


def main(unpacked: Path) -> None:
    ageing.WASTE_BYTES_MIN = 0
    subprocess.run(["sh", "-ec", _PREPARE], check=True)
    command = [unpacked / "usr/sbin/mariadbd", *_OPTIONS.split(), f"--basedir={unpacked}/usr"]
    libraries = {"LD_LIBRARY_PATH": str(unpacked / "usr/lib/x86_64-linux-gnu")}
    rewritten_bytes = 0
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=libraries, text=True) as server:
        server.stdin.write(_SQL)
        server.stdin.flush()
        while server.poll() is None and not Path("/run/updates").exists():
            if (_ROOT / "shop/t.ibd").exists():
                rewritten_bytes += ageing.Rewrites(_ROOT).step(ageing.STEP_BYTES_MAX)
            time.sleep(0.2)
    print(f"rewritten: {rewritten_bytes} bytes")
    print("updates:", Path("/run/updates").read_text())
    sys.exit(server.returncode)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
