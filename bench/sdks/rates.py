"""The Python loads. For each line `OPERATION CONTENDER SECONDS TASKS`, it prints a rate."""

import asyncio
import itertools
import sys
from time import monotonic

import aiohttp
import redis.asyncio
import urllib3

from ringwood import AsyncClient, Client

VALUE = bytes(100)
PATH = "/v1/namespaces/redis/raw/"


def contenders(is_async, url, port):
    kv = (AsyncClient if is_async else Client)(url).namespace("redis")
    resp = (redis.asyncio if is_async else redis).Redis(host="127.0.0.1", port=port)
    pool = aiohttp.ClientSession() if is_async else urllib3.connection_from_url(url)

    def with_urllib3(method, key, body=None):
        assert pool.urlopen(method, PATH + key, body).status < 300

    async def with_aiohttp(method, key, body=None):
        async with pool.request(method, url + PATH + key, data=body) as response:
            await response.read()
            assert response.status < 300

    bare = with_aiohttp if is_async else with_urllib3
    return {
        "get": [kv.get, lambda key: bare("GET", key), resp.get],
        "put": [
            lambda key: kv.put(key, VALUE),
            lambda key: bare("PUT", key, VALUE),
            lambda key: resp.set(key, VALUE),
        ],
    }


async def rate(load, is_async, seconds, tasks):
    started, count = monotonic(), itertools.count()

    async def task():
        while monotonic() - started < seconds:
            result = load(f"k{next(count) % 100}")
            if is_async:
                await result

    await asyncio.gather(*(task() for _ in range(tasks)))
    return next(count) / (monotonic() - started)


async def main(mode, url, port):
    loads = contenders(mode == "asyncio", url, int(port))
    for operation, contender, seconds, tasks in map(str.split, sys.stdin):
        load = loads[operation][int(contender)]
        print(await rate(load, mode == "asyncio", float(seconds), int(tasks)), flush=True)


asyncio.run(main(*sys.argv[1:]))
