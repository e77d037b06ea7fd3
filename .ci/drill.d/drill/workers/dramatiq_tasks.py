"""The Dramatiq application."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from drill.workers.jobs import record

dramatiq.set_broker(RedisBroker(url=os.environ["DRILL_REDIS_URL"]))
dramatiq.actor(record)
