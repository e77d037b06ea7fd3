"""A shop with sloppy writes: carts as siblings, a wish list as a set, and a counter of visits.

Nothing may be lost, counted twice or brought back. A read may miss a sloppy write until its
delivery, so the data only has to converge.
"""

from collections.abc import Callable

from ringwood import RingwoodError

from drill.apps.base import SdkApplication
from drill.checks import eventually, require

CARTS = ("ada", "alan", "grace")
WISHES_MAX = 10


class Carts(SdkApplication):
    name, title = "carts", "Carts"
    has_scoped_token = False

    def namespaces(self) -> dict[str, str]:
        kinds = {"carts": "siblings", "wishes": "or-set", "visits": "pn-counter"}
        return {name: f"--conflicts {kind} --sloppy true" for name, kind in kinds.items()}

    def connect(self) -> None:
        super().connect()
        self._wishes, self._visits = map(self.client.namespace, ["wishes", "visits"])

    def step(self) -> None:
        cart, item = CARTS[self.turn % len(CARTS)], f"item/{self.turn:05}"
        wish = f"wish/{self.turn:05}"
        self._write(item, cart, lambda: self.data.put(cart, item))
        self._write(wish, "listed", lambda: self._wishes.change_set("list", add=[wish]))
        self._write("visits", "+1", lambda: self._visits.increment("shop"))
        if self.turn % 4 == 0:
            self.data.modify(cart, lambda merged: merged, merge=union)
            for old in sorted(self._wishes.get_set("list"))[:-WISHES_MAX][:5]:
                with self.history.writing(old, None):
                    self._wishes.change_set("list", remove=[old])

    def verify(self) -> None:
        siblings = [entry for cart in CARTS for entry in self.data.siblings(cart)]
        items = {item: entry.key for entry in siblings for item in entry.text.split()}
        wrong = self.history.mismatches("item/", items, may_be_copied=True)
        eventually(not wrong, wrong)

        visits, allowed = self._visits.get_counter("shop"), self.history.count("visits")
        require(visits < allowed.stop, f"{visits} visits are above {allowed}")
        eventually(visits in allowed, f"{visits} visits are below {allowed}")

        wishes = dict.fromkeys(self._wishes.get_set("list"), "listed")
        wrong = self.history.mismatches("wish/", wishes)
        eventually(not wrong, wrong)

    def _write(self, key: str, value: str, request: Callable[[], object]) -> None:
        try:
            with self.history.writing(key, value):
                request()
        except RingwoodError as error:
            # An ownerless write is applied, but has no result yet.
            if error.outcome != "applied":
                raise


def union(carts: list[bytes]) -> bytes:
    return b" ".join(sorted({item for cart in carts for item in cart.split()}))
