"""The operations, against a real node with TLS and a token."""

import io
import itertools
import os
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import urllib3

import ringwood
from ringwood import Client, Condition, Namespace, Op, RingwoodError
from ringwood._ring import position

URL, TOKEN, CA = (os.environ[f"TEST_{name}"] for name in ("URL", "TOKEN", "CA"))
LARGE = random.Random(1).randbytes(1_200_000)
NAMES = (f"python-{number}" for number in itertools.count())

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


def fails(code):
    return pytest.raises(
        RingwoodError, check=lambda e: (e.code, e.outcome) == (code, "not_applied")
    )


@pytest.fixture
def client(connect):
    return connect(URL, token=TOKEN, ca_file=CA)


@pytest.fixture
def kv(client):
    return client.ensure_namespace(next(NAMES), mode="strong")


def test_any_key_and_value_survive_a_round_trip(kv):
    keys = ["..", "a/../b", "a b+c%2F?#&", "é", "\udcff\0", "é" * 2000]
    for key in keys:
        kv.put(key, key)
        assert kv.get(key).value == key.encode(errors="surrogateescape")
        assert next(kv.scan(key)).value == kv.get(key).value
    assert sorted(entry.key for entry in kv.scan(page_size=2)) == sorted(keys)
    assert next(kv.scan(reverse=True, end="b")).key == "a/../b"
    assert next(kv.scan(bytearray(b"a/"))).key == "a/../b"
    written = kv.put("empty", "", ttl=600, content_type="text/plain")
    entry = kv.get("empty")
    assert (entry.value, entry.content_type, entry.revision) == (
        b"",
        "text/plain",
        written.revision,
    )
    assert entry.expires_at
    kv.delete("empty")
    assert kv.get("empty") is None


def test_bad_input_is_rejected(connect, client, kv):
    for code, action in {
        "KEY_EMPTY": lambda: kv.put("", "v"),
        "KEY_TOO_LARGE": lambda: kv.put("k" * 70_000, "v"),
        "TTL_INVALID": lambda: kv.put("k", "v", ttl=0.5),
        "HEADER_INVALID": lambda: client.namespace(consistency="most").get("k"),
        "NAMESPACE_NOT_FOUND": lambda: client.namespace("missing").get("k"),
        "NAMESPACE_EXISTS": lambda: client.ensure_namespace("default", mode="strong"),
        "UNAUTHORIZED": lambda: connect(URL, ca_file=CA).namespace().put("k", "v"),
        "TLS_FAILED": lambda: connect(URL, token=TOKEN).namespace().put("k", "v"),
    }.items():
        with fails(code):
            action()
    with pytest.raises(TypeError):
        kv.put("k", 5)
    with pytest.raises(ValueError, match="ASCII"):
        kv.put("k", "v", content_type="a\r\nb: c")
    with pytest.raises(ValueError, match="not encrypted"):
        connect(URL.replace("https", "http"), ca_file=CA)
    client.close()
    with fails("CLOSED"):
        kv.put("k", "v")


def test_conditions_guard_writes(kv):
    revision = kv.put("k", "1", if_revision=0).revision
    with fails("PRECONDITION_FAILED"):
        kv.put("k", "2", if_revision=0)
    when = [Condition.revision("k", revision), Condition.value("k", "1"), Condition.absent("x")]
    assert kv.txn(when=when, then=[Op.increment("k", 2)]).results[0].total == 3
    result = kv.txn(when=when, otherwise=[Op.get("k")])
    assert not result and result.results[0].entry.text == "3"
    assert kv.txn(when=[Condition.exists("k")], then=[Op.delete_prefix("k")])
    assert kv.update("k", lambda old: repr(old)) == b"None"
    assert kv.update("k", lambda _: None) is kv.get("k") is None


def test_batch_reports_each_item(client):
    kv = client.namespace(consistency="all", sloppy=True)
    results = kv.batch([Op.put("a", b"\xff", ttl=600), Op.put("", "v"), Op.delete("b")])
    assert [one.error and one.error.code for one in results] == [None, "KEY_EMPTY", None]
    found, missing = kv.batch([Op.get("a"), Op.get("b")])
    assert (found.entry.value, missing.entry) == (b"\xff", None)


def test_update_merges_siblings_of_any_size(client):
    kv = client.ensure_namespace(next(NAMES), conflicts="siblings")
    kv.put("k", LARGE)
    kv.put("k", "small")
    assert [entry.value for entry in kv.siblings("k")] == [b"small", LARGE]
    with fails("SIBLINGS"):
        kv.update("k", lambda old: old)
    kv.update("k", lambda old: old[:7], merge=b"".join)
    assert kv.get("k").value == b"small" + LARGE[:2]


def test_counters_and_sets_work_in_the_default_namespace(client):
    kv, key = client.namespace(sloppy=True), next(NAMES)
    assert (kv.get_counter(key), kv.get_set(key)) == (0, set())
    assert kv.increment(key, 2**60 + 1) == kv.get_counter(key) == 2**60 + 1
    kv.change_set(key, add=["a", "b"])
    kv.change_set(key, remove=["a"])
    assert kv.get_set(key) == {"b"}


def test_failed_upload_keeps_the_old_value(kv):
    def broken():
        yield LARGE[::-1]
        raise OSError("the disk has failed")

    kv.put_stream("k", io.BytesIO(LARGE))
    with fails("SOURCE_FAILED"):
        kv.put_stream("k", broken())
    with fails("SOURCE_FAILED"):
        kv.put_stream("k", [b"a", None, b"b"])
    with pytest.raises(TypeError, match="open file"):
        kv.put_stream("k", "photo.jpg")
    with kv.get_stream("k") as download:
        assert (download.size, b"".join(download)) == (len(LARGE), LARGE)
    with fails("VALUE_OMITTED"):
        _ = next(kv.scan()).value
    kv.put_stream("k", [])
    assert list(kv.get_stream("k")) == []


def test_watch_continues_a_scan_and_ends_when_closed(kv):
    kv.put("old", "v")
    scan = kv.scan(keys_only=True)
    assert [entry.has_value for entry in scan] == [False]
    kv.txn(then=[Op.put("new", "v"), Op.delete("old")])
    with kv.watch(cursor=scan.watch_cursor) as first:
        next(first)
    watch = kv.watch(cursor=first.cursor)
    assert [(one.key, one.cause) for one in itertools.islice(watch, 2)] == [
        ("new", None),
        ("old", "requested"),
    ]
    threading.Timer(0.05, watch.close).start()
    assert list(watch) == []


def test_lock_excludes_and_fences(kv):
    with kv.lock("lock", ttl=600) as first:
        kv.put("attached", "v", lease=first.id)
        kv.update("attached", lambda old: old * 2)
        with fails("LOCK_HELD"):
            kv.lock("lock", ttl=600, wait=0)
        assert kv.txn(when=[first.condition]) and not first.lost
    assert first.lost and kv.get("attached") is None
    with kv.lock("lock", ttl=600) as second:
        assert second.token > first.token and not kv.txn(when=[first.condition])


@pytest.mark.parametrize("routing", ["whole-key", "braces", "before:/", "before:0x00"])
def test_keys_hash_to_the_same_shard_as_on_the_server(routing):
    http = urllib3.PoolManager(ca_certs=CA, headers={"authorization": f"Bearer {TOKEN}"})
    seed = int(http.request("GET", f"{URL}/v1/cluster/ring").json()["seed"])
    with Client(URL, token=TOKEN, ca_file=CA, timeout=60) as client:
        kv = client.ensure_namespace(next(NAMES), mode="strong", shards=4, routing=routing)
        for key in (b"plain", b"a/{b}\0c", b"/{}x", b"}{open"):
            # The top bits of a lease id are its shard.
            lease = kv.hold_lease(ttl=600, for_key=key)
            assert lease.id >> 62 == position(key, routing, seed) >> 62


def test_expire_keeps_the_value_and_creates_no_key(kv):
    first = kv.put("k", LARGE).revision
    second = kv.expire("k", 600, if_revision=first)
    entry = kv.get("k")
    assert (entry.value, entry.revision) == (LARGE, second)
    assert entry.expires_at
    with fails("PRECONDITION_FAILED"):
        kv.expire("k", "never", if_revision=first)
    with fails("KEY_NOT_FOUND"):
        kv.expire("missing", 600)
    assert (kv.exists("k"), kv.exists("missing")) == (True, False)


def test_leases_are_managed_by_id(client):
    kv = client.ensure_namespace(next(NAMES), mode="strong", shards=2)
    ids = [kv.grant_lease(ttl=600, for_key=key).id for key in "abcd"]
    kv.put("a", "v", lease=ids[0])
    assert kv.get_lease(ids[0]).keys == 1
    assert kv.keep_lease_alive(ids[0]).remaining == 600
    assert kv.revoke_lease(ids[0]) == 1
    assert [lease.id for lease in kv.leases()] == sorted(ids[1:])


def test_node_reports_its_version_and_sizes_and_compacts(client):
    client.ensure_namespace(name := next(NAMES)).put("key", "value")
    assert client.compact(URL).bytes_after > 0
    size = client.namespace_sizes()[name]
    assert (size.keys, size.bytes) == (1, 8)
    assert client.server_version().count(".") == 2


def test_if_unchanged_guards_a_write_or_refuses_it(client: Client, kv: Namespace) -> None:
    kv.put("k", "1", if_unchanged=kv.get("k"))
    first = kv.get("k")
    kv.put("k", "2", if_unchanged=first)
    eventual = client.namespace()
    eventual.put("k", "2")
    for handle, entry, code in [
        (kv, first, "PRECONDITION_FAILED"),
        (kv, None, "PRECONDITION_FAILED"),
        (eventual, eventual.get("k"), "CONDITION_UNSUPPORTED"),
    ]:
        with fails(code):
            handle.put("k", "3", if_unchanged=entry)
        with fails(code):
            handle.delete("k", if_unchanged=entry)
        assert handle.get("k").text == "2"
    with pytest.raises(TypeError):
        kv.put("k", "3", if_unchanged=first.revision)


def test_modify_loses_no_update_or_refuses(client: Client, kv: Namespace) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: kv.modify("n", lambda old: str(int(old or 0) + 1)), range(8)))
    with pytest.raises(TypeError, match="DELETE"):
        kv.modify("n", lambda _: None)
    assert kv.get("n").text == "8"
    assert kv.modify("n", lambda _: ringwood.DELETE) is kv.modify("n", lambda old: old) is None
    with fails("CONDITION_UNSUPPORTED"):
        client.namespace().modify("n", lambda _: "1")


def test_modify_keeps_the_latest_expiry_time(client: Client, kv: Namespace) -> None:
    for handle in (kv, client.ensure_namespace(next(NAMES), conflicts="siblings")):
        handle.put("k", "a", ttl=900)
        handle.put("k", "b", ttl=600)
        latest = max(entry.expires_at for entry in handle.siblings("k"))
        handle.modify("k", lambda old: old + b"!", merge=max)
        assert (handle.get("k").text, handle.get("k").expires_at) == ("b!", latest)
        handle.modify("k", lambda old: old, ttl="never")
        assert handle.get("k").expires_at is None


def test_unsafe_calls_warn_at_their_line_and_still_write() -> None:
    with Client(URL, token=TOKEN, ca_file=CA, timeout=60) as client:
        eventual, strong = client.namespace(), client.ensure_namespace(next(NAMES), mode="strong")
        for kv, text, write in [
            (
                eventual,
                "no condition",
                lambda kv: kv.put("k", "new", if_revision=kv.get("k").revision),
            ),
            (eventual, "lose concurrent", lambda kv: kv.update("k", lambda _: "new", ttl=600)),
            (strong, "TTL", lambda kv: kv.update("k", lambda _: "new")),
        ]:
            kv.put("k", "old", ttl=600)
            with pytest.warns(RuntimeWarning, match=text) as warnings:
                write(kv)
            assert (warnings.pop(RuntimeWarning).filename, kv.get("k").text) == (__file__, "new")


def test_every_duration_may_be_a_timedelta(connect: Callable[..., Client]) -> None:
    time = timedelta(seconds=599.5)
    client = connect(URL, token=TOKEN, ca_file=CA, timeout=time)
    client.ensure_namespace(name := next(NAMES), mode="strong")
    kv = client.namespace(name, timeout=time)
    kv.put("a", "v", ttl=time)
    kv.put_stream("b", [b"v"], ttl=time)
    kv.modify("c", lambda _: "v", ttl=time)
    kv.txn(then=[Op.put("d", "v", ttl=time), Op.put("e", "v")])
    kv.expire("e", time)
    assert all(kv.get(key, max_stale_ms=time).expires_at for key in "abcde")
    kv.grant_lease(ttl=time)
    with kv.hold_lease(ttl=time), kv.lock("lock", ttl=time, wait=time) as lock:
        assert [lease.ttl for lease in kv.leases()] == [600] * 3
        assert not lock.wait_lost(timedelta())


def test_namespaces_are_listed_and_dropped(client: Client) -> None:
    client.ensure_namespace(name := next(NAMES), conflicts="siblings")
    assert {one.name: one.policy for one in client.namespaces()}[name]["conflicts"] == "siblings"
    client.drop_namespace(name)
    assert name not in [one.name for one in client.namespaces()]
    with fails("NAMESPACE_NOT_FOUND"):
        client.drop_namespace(name)
