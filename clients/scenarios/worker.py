"""The Python workers of the fault scenarios. `faults.py` describes their commands."""

import asyncio
import sys

from ringwood import AsyncClient, AsyncNamespace, Client, Namespace, RingwoodError


def plus_one(old: bytes | None) -> str:
    return str(int(old or 0) + 1)


def run(verb: str, namespace: Namespace, key: str) -> int | bytes:
    if verb == "watch":
        watch = namespace.watch(prefix=key)
        print(0)
        for event in watch:
            print(event.entry.text)
    if verb == "get":
        return entry.value if (entry := namespace.get(key)) else 0
    return namespace.modify(key, plus_one) if verb == "update" else namespace.increment(key)


async def run_async(verb: str, namespace: AsyncNamespace, key: str) -> int | bytes:
    if verb == "watch":
        watch = await namespace.watch(prefix=key)
        print(0)
        async for event in watch:
            print(event.entry.text)
    if verb == "get":
        return entry.value if (entry := await namespace.get(key)) else 0
    return await (namespace.modify(key, plus_one) if verb == "update" else namespace.increment(key))


async def main(mode: str, *urls: str) -> None:
    client = (AsyncClient if mode == "asyncio" else Client)(urls, timeout=240)
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, name, key = line.split()
        arguments = verb, client.namespace(name), key
        try:
            print(int(await run_async(*arguments) if mode == "asyncio" else run(*arguments)))
        except RingwoodError as error:
            print(error.outcome, error)


sys.stdout.reconfigure(line_buffering=True)
asyncio.run(main(*sys.argv[1:]))
