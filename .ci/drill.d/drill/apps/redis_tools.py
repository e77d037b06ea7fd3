"""A cache, a rate limiter and a subscriber."""

import time
from collections import defaultdict
from pathlib import Path

from limits import RateLimitItemPerDay
from limits.storage import RedisStorage
from limits.strategies import SlidingWindowCounterRateLimiter

from drill.apps.base import RedisApplication
from drill.checks import NotYet, eventually, require
from drill.site.cluster import Cluster


class Cache(RedisApplication):
    """A cache at its quota. It must accept writes, return the right pages and keep its size."""

    name, title, database = "cache", "Cache", 5
    PAGE_SIZE = 4096
    quota = 32 * PAGE_SIZE

    def namespaces(self) -> dict[str, str]:
        return dict.fromkeys(super().namespaces(), f"--bytes-max {self.quota} --evict true")

    def step(self) -> None:
        self._store(f"page/{self.turn}")
        self._is_cached(f"page/{self.turn - 1}")

    def verify(self) -> None:
        size = self.redis.dbsize() * self.PAGE_SIZE
        eventually(size <= 1.5 * self.quota, f"{size} bytes exceed the quota of {self.quota}")

    def check_hot_keys(self) -> None:
        """Writes twice the quota in cold pages. The pages that are read meanwhile must stay."""
        hot = [f"hot/{number}" for number in range(3)]
        for key in hot:
            self._store(key)
        for number in range(2 * self.quota // self.PAGE_SIZE):
            self._store(f"cold/{number}")
            require(all(map(self._is_cached, hot)), "a key that is read constantly was evicted")
            time.sleep(0.1)

    def _store(self, key: str) -> None:
        self.redis.set(key, key.ljust(self.PAGE_SIZE))

    def _is_cached(self, key: str) -> bool:
        page = self.redis.get(key)
        require(page in (None, key.ljust(self.PAGE_SIZE)), f"{key} has the wrong contents")
        return page is not None


class Limiter(RedisApplication):
    """The scripts of the package `limits`. Each user tries more requests than the limit allows."""

    name, title, database = "limiter", "Rate limiter", 6
    LIMIT = RateLimitItemPerDay(3)
    TURNS_PER_USER = 6

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self._admitted: defaultdict[int, list[float]] = defaultdict(list)

    def connect(self) -> None:
        super().connect()
        self._limiter = SlidingWindowCounterRateLimiter(RedisStorage(self.url))

    def step(self) -> None:
        self._request(self.turn // self.TURNS_PER_USER)

    def verify(self) -> None:
        for user in list(self._admitted)[-5:]:
            self._request(user)
        super().verify()

    def _request(self, user: int) -> None:
        is_new, admitted = user not in self._admitted, self._admitted[user]
        if self._limiter.hit(self.LIMIT, str(user)):
            admitted.append(self.history.now)
            holds = len(admitted) <= self.LIMIT.amount or self.history.has_loss(admitted[0])
            require(holds, f"user {user} was admitted {len(admitted)} times")
        else:
            require(not is_new, f"the first request of user {user} was refused")


class Subscribers(RedisApplication):
    """Messages may be lost in a fault, but they must resume, and none may arrive twice."""

    name, title, database = "subscribers", "Subscriber", 7

    def connect(self) -> None:
        super().connect()
        self._received: set[int] = set()
        self._subscriber = self.resources.enter_context(self.redis.pubsub())
        self._subscriber.subscribe("turns")

    def step(self) -> None:
        self.redis.publish("turns", self.turn)
        while message := self._subscriber.get_message(timeout=1):
            if message["type"] == "message":
                number = int(message["data"])
                require(number not in self._received, f"message {number} has arrived twice")
                self._received.add(number)
                if number == self.turn:
                    return
        raise NotYet("the message has not arrived")
