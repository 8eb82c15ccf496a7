"""Snapshots travel between real btrfs images, and a stream can only create the snapshot that was asked for."""

from __future__ import annotations

import random

from gary.core.snapshot_requests import OpenStore, StartFromSnapshot
from gary.data.store_directory import DATA
from tests.gary.data.hosts import described, shell
from tests.gary.data.stores import STORE, StoreHost

MB = 10**6


async def test_increments_work_between_holders_and_back_to_a_former_home(
    home: StoreHost, holder: StoreHost, third: StoreHost
) -> None:
    data = await home.create_live()
    (data / "table").write_bytes(random.Random(1).randbytes(2 * MB))
    shell(data, "ln table link; cp --reflink table twin; mknod null c 1 3; ln -s /etc etc; truncate -s 9M sparse")
    shell(data, "chown 70:71 . table; setfattr -n user.a -v b table; setfacl -m u:5:r twin; setcap cap_kill+p sparse")
    await home.take("1")
    assert 2 * MB < await holder.pull(home, "1") < 3 * MB
    await third.pull(holder, "1")
    shell(data, "echo more >> table")
    await home.take("2")
    assert await third.pull(home, "2", "1") < MB / 10
    assert await holder.pull(third, "2", "1") < MB / 10
    assert described(holder.directory.snapshot("2") / DATA) == described(data)

    await holder.ask(StartFromSnapshot(STORE, "2"))
    shell(holder.directory.live / DATA, "cp --reflink twin clone; rm link")
    await holder.take("3")
    assert await home.pull(holder, "3", "2") < MB / 10
    assert described(home.directory.snapshot("3") / DATA) == described(holder.directory.live / DATA)
    assert (await home.ask(OpenStore(STORE))).snapshots == (await holder.ask(OpenStore(STORE))).snapshots
    assert holder.content.counters["couriers_started"] == 1
