"""Tests of lookups that concurrent callers share."""

import asyncio

import pytest

from gary.runtime.shared_lookups import SharedLookups


def answering(*answers):
    remaining = list(answers)

    async def look_up():
        answer = remaining.pop(0)
        await asyncio.sleep(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    return look_up


async def test_concurrent_callers_of_one_key_share_a_result_and_later_callers_get_a_new_one():
    lookups, look_up = SharedLookups(), answering("first", "other", "second")
    assert await asyncio.gather(*(lookups.get(key, look_up) for key in "aaba")) == ["first", "first", "other", "first"]
    assert await lookups.get("a", look_up) == "second"


@pytest.mark.parametrize("miss", [None, LookupError()])
async def test_a_miss_is_not_shared(miss):
    lookups, look_up = SharedLookups(), answering(miss, "found")
    results = await asyncio.gather(lookups.get("a", look_up), lookups.get("a", look_up), return_exceptions=True)
    assert results == [miss, "found"]


@pytest.mark.parametrize("cancelled", [0, 1])
async def test_cancelling_one_caller_does_not_affect_the_other(cancelled):
    lookups, look_up = SharedLookups(), answering("found", "found")
    tasks = [asyncio.create_task(lookups.get("a", look_up)) for _ in range(2)]
    await asyncio.sleep(0)
    tasks.pop(cancelled).cancel()
    assert await tasks[0] == "found"
