"""A session store with a compare-and-set and a watch. Usage: python sessions.py [ADDRESS]"""

import sys

from ringwood import Client

sessions = Client(*sys.argv[1:]).ensure_namespace("website", mode="strong")
with sessions.watch(prefix="session/") as changes:
    sessions.put("session/ada", "home", ttl=1800)
    sessions.modify("session/ada", lambda pages: pages and pages + b",shop")
    sessions.delete("session/ada")
    for change in changes:
        print(change.key, change.entry.text if change.entry else "ended")
        if not change.entry:
            break
