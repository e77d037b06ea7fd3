"""Reads counters through the cache of cashews. `drill.events.caches` describes the output.

Usage: python -m drill.workers.local_cache URL KEY...
"""

import asyncio
import sys
import time

from cashews.backends.memory import Memory
from cashews.backends.redis.client_side import BcastClientSide
from cashews.exceptions import CacheBackendInteractionError

# The library's default prefix.
PREFIX = "cashews:"
PAUSE = 0.05
TIMEOUT = 30


async def main(url: str, keys: list[str]) -> None:
    local = Memory()
    # cashews misses the invalidations of RESP3, which is the default of redis-py 8.
    url += "&protocol=2"
    cache = BcastClientSide(url, local_cache=local, socket_timeout=TIMEOUT, suppress=False)
    await cache.init()
    hits = 0

    async def follow(key: str) -> None:
        nonlocal hits
        name = key.removeprefix(PREFIX)
        while True:
            began = time.time()
            hits += await local.exists(name)
            try:
                print("got", began, key, await cache.get(name), hits, flush=True)
            except CacheBackendInteractionError as error:
                print(repr(error), flush=True)
            await asyncio.sleep(PAUSE)

    await asyncio.gather(*map(follow, keys))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2:]))
