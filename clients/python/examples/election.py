"""Three candidates lead in turn, with asyncio. Usage: python election.py [ADDRESS]"""

import asyncio
import sys

from ringwood import AsyncClient, AsyncNamespace, Op


async def campaign(election: AsyncNamespace, name: str) -> None:
    async with await election.lock("leader", value=name, ttl=30) as lock:
        # A real leader works until `lock.lost`. The condition rejects a deposed leader.
        result = await election.txn(when=[lock.condition], then=[Op.put("report", name)])
        print(name, "led" if result.succeeded else "was deposed")


async def main() -> None:
    async with AsyncClient(*sys.argv[1:]) as client:
        election = await client.ensure_namespace("election", mode="strong")
        await asyncio.gather(*(campaign(election, name) for name in "abc"))


asyncio.run(main())
