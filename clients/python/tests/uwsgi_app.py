"""An application that uses the client while uWSGI loads it, and then in each worker."""

import json
import os
import threading
from collections.abc import Callable
from contextlib import suppress

from ringwood import Client, RingwoodError

URL, TOKEN, CA = (os.environ[f"TEST_{name}"] for name in ("URL", "TOKEN", "CA"))

kv = Client(URL, token=TOKEN, ca_file=CA, timeout=60).ensure_namespace("uwsgi", mode="strong")
with kv.lock("migration", ttl=600), suppress(RingwoodError):
    kv.lock("migration", wait=0)
threads_before_fork = [threading.active_count()]
# Only a lease that is still held may keep a thread, which sleeps until the next renewal.
lease = kv.hold_lease(ttl=600)
threads_before_fork.append(threading.active_count())


def application(request: dict[str, str], start_response: Callable[..., object]) -> list[bytes]:
    key = request["PATH_INFO"]
    kv.put(key, key)
    reply = {"value": kv.get(key).text, "worker": os.getpid(), "threads": threads_before_fork}
    start_response("200 OK", [("connection", "close")])
    return [json.dumps(reply).encode()]
