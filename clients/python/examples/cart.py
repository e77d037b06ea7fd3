"""A shopping cart that keeps concurrent additions. Usage: python cart.py [ADDRESS]"""

import json
import sys

from ringwood import Client


def union(carts: list[bytes]) -> str:
    return json.dumps(sorted({item for cart in carts for item in json.loads(cart)}))


with Client(*sys.argv[1:]) as client:
    carts = client.ensure_namespace("shopping", conflicts="siblings")
    carts.delete("ada")

    # Two devices write without having seen each other, so both values stay.
    carts.put("ada", '["milk"]')
    carts.put("ada", '["bread"]')
    print(len(carts.siblings("ada")), "siblings")

    carts.modify("ada", lambda cart: union([cart or b"[]", b'["tea"]']), merge=union)
    if entry := carts.get("ada"):
        print(*json.loads(entry.value))
