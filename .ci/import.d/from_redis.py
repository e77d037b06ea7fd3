"""Checks `import redis` and `import aof` against the `redis-server` on the PATH.

Usage: from_redis.py PATH-OF-RINGWOOD [CHECK...]
"""

import os
import pty
import signal
import time
from contextlib import suppress

from harness import Site, await_equal, ends, interrupt, main, records
from launcher import HOST, Process, wait_until
from redis_client import Client, RefusedError
from redis_data import differences, pairs, write_all
from redis_server import Server

KEYS = 100


def filled(site: Site, *settings: str) -> Server:
    source = Server(site, *settings)
    for number in range(KEYS):
        source(f"set key{number} {number}")
    return source


def copy(site: Site, source: Server, *flags: str) -> Process:
    return site.ringwood("import", "redis", source.url, *flags)


def follow(site: Site, source: Server, *flags: str) -> Process:
    process = copy(site, source, "--follow", *flags)
    await_equal(process)
    return process


def assert_equal(site: Site, source: Server) -> None:
    found = differences(source, Client(site.port))
    assert not found, found


def await_value(site: Site, key: str, value: object) -> None:
    target = Client(site.port)

    def has_arrived() -> bool:
        with suppress(RefusedError):
            return bool(target("get", key) == str(value))
        return False

    wait_until(f"{key} has arrived", has_arrived)


def failover_chooses_the_real_replica(site: Site) -> None:
    source = filled(site)
    replica = source.add_replica()
    process = follow(site, source)
    # The import gets the last write long before the replica does.
    replica.process.send_signal(signal.SIGSTOP)
    await_value(site, "count", source("incr count"))
    time.sleep(1)
    source("failover")
    time.sleep(2)
    replica.process.send_signal(signal.SIGCONT)
    replica.await_info("role", "master", 10)
    await_value(site, "count", replica("incr count"))
    assert await_equal(process)["snapshots"] == 1
    ends(interrupt(process))
    assert_equal(site, replica)


def failover_without_a_replica_keeps_the_primary(site: Site) -> None:
    # This source stays at the offset 0.
    source = Server(site, "repl-ping-replica-period 50")
    follow(site, source)
    source("failover")
    source.await_info("master_failover_state", "no-failover", 5)
    await_value(site, "count", source("incr count"))


def wait_does_not_count(site: Site) -> None:
    source = filled(site)
    follow(site, source)
    await_value(site, "count", source("incr count"))
    assert source("wait 1 300") == 0


def min_replicas_does_not_count(site: Site) -> None:
    source = filled(site)
    replica = source.add_replica()
    source("config set min-replicas-to-write 1")
    process = follow(site, source)
    replica.kill()
    wait_until("the source refuses writes", lambda: source.refuses("incr count", "NOREPLICAS"), 5)
    # The import tries to connect once a second.
    for _ in range(250):
        assert source.refuses("incr count", "NOREPLICAS")
        time.sleep(0.01)
    await_equal(process, False)
    replica.start()
    assert await_equal(process)["snapshots"] == 1
    ends(interrupt(process))
    assert_equal(site, source)


def shutdown_does_not_wait(site: Site) -> None:
    source = filled(site)
    follow(site, source)
    source("set last 1")
    source.process.terminate()
    source.process.wait(5)
    await_value(site, "last", 1)


def sentinel_does_not_learn_of_the_import(site: Site) -> None:
    source = filled(site)
    sentinel = Server(site, f"sentinel monitor main {HOST} {source.port} 1", is_sentinel=True)
    wait_until("the Sentinel listens", lambda: source("pubsub numsub __sentinel__:hello")[1])
    follow(site, source)
    replica = source.add_replica()
    # This makes it read the list of replicas at once.
    sentinel("sentinel reset main")
    known = wait_until("the Sentinel knows replicas", lambda: sentinel("sentinel replicas main"))
    assert [pairs(one)["port"] for one in known] == [str(replica.port)]


def cut_off_replica_is_not_equal(site: Site) -> None:
    primary = filled(site)
    source = primary.add_replica()
    process = follow(site, source)
    source("config set masterauth wrong")
    primary("client kill type replica")
    primary("set key1 newer")
    source.await_info("master_link_status", "down")
    ends(interrupt(process), 1, "lost its primary")
    assert not records(process, "equal")[-1]["equal"]
    ends(copy(site, source), 1, "lost its primary")
    ends(copy(site, primary))
    assert_equal(site, primary)


def stalled_replica_is_not_equal(site: Site) -> None:
    primary = filled(site)
    source = primary.add_replica("repl-timeout 5")
    process = follow(site, source)
    primary.process.send_signal(signal.SIGSTOP)
    time.sleep(0.2)
    ends(interrupt(process), 1, "lost its primary")


def writable_replica_is_compared_again(site: Site) -> None:
    source = filled(site).add_replica("replica-read-only no")
    process = follow(site, source)
    source("set local 1")
    ends(interrupt(process))
    assert_equal(site, source)


def clients_wait_for_the_end_or_a_promotion(site: Site) -> None:
    source = filled(site)
    source("move key1 1")
    process = follow(site, source, "--replace")
    target = Client(site.port)
    for database in 1, 0:
        target("select", database)
        assert target.refuses("set early 1", "namespace promote")
    process.kill()
    position = "/v1/namespaces/redis-1/positions/standby"
    wait_until("the lag grows", lambda: site.node.call("GET", position)["age_ms"] > 1500)
    process = follow(site, source, "--replace")
    ends(site.ringwood("namespace", "promote", "redis-1"))
    assert process.wait(30) != 0
    assert "redis-1 has been promoted" in process.output(), process.output()
    ends(site.ringwood("namespace", "promote", "redis"))
    for database, keys in (0, KEYS - 1), (1, 1):
        target("select", database)
        assert target("dbsize") == keys
        target("set own 1")
    ends(copy(site, source), 1, "already has keys")


def failed_change_of_a_function_is_a_loss(site: Site) -> None:
    source = filled(site)
    if source.version < (7,):
        return

    def load(side: Client, library: str, function: str, result: int) -> None:
        code = f"redis.register_function('{function}', function() return {result} end)"
        side("function load", f"#!lua name={library}\n{code}")

    target = Client(site.port)
    load(target, "both", "shared", 1)
    load(target, "ours", "taken", 1)
    process = follow(site, source)
    load(source, "both", "shared", 2)
    load(source, "theirs", "taken", 2)
    await_value(site, "count", source("incr count"))
    ends(interrupt(process), 6, "a change of the functions has failed")
    assert records(process, "lost")[-1]["lost"] == {"functions": 1}
    assert target("fcall shared 0") == 2


def empty_restart(site: Site) -> None:
    source = filled(site)
    process = follow(site, source, "--replace")
    source.kill()
    source.start()
    target = Client(site.port)
    wait_until("the import reacts", lambda: process.poll() or not target("exists key1"))
    assert target("dbsize") == KEYS + 1
    ends(process, 1, "--start-over")
    ends(copy(site, source, "--replace"), 1, "--start-over")
    assert target("dbsize") == KEYS + 1
    ends(copy(site, source, "--start-over"))
    assert target("dbsize") == 0


def restart_from_an_old_snapshot(site: Site) -> None:
    source = filled(site)
    process = follow(site, source, "--start-over")
    source("save")
    await_value(site, "count", source("incr count"))
    source.kill()
    source.start()
    ends(process, 1, "--start-over")
    assert Client(site.port)("get count") == "1"


def restart_from_a_current_snapshot(site: Site) -> None:
    source = filled(site, "save 3600 1000000")
    follow(site, source).kill()
    source.await_info("connected_slaves", "0")
    source("incr count")
    source.process.terminate()
    source.process.wait(30)
    source.start()
    resumed = copy(site, source)
    if source.version < (7,):
        ends(resumed, 1, "--start-over")
        return
    # The backlog does not survive the restart.
    ends(resumed, 0, "copying everything again")
    assert_equal(site, source)


def restart_from_a_log(site: Site) -> None:
    source = filled(site, "appendonly yes", "appendfsync always")
    follow(site, source).kill()
    source.process.terminate()
    source.process.wait(30)
    source.start()
    ends(copy(site, source), 1, "--start-over")


def expired_backlog(site: Site) -> None:
    source = filled(site, "repl-backlog-ttl 1")
    follow(site, source).kill()
    source.await_info("repl_backlog_active", "0")
    ends(copy(site, source), 1, "repl-backlog-ttl")
    assert Client(site.port)("dbsize") == KEYS + 1
    ends(copy(site, source, "--start-over"))
    assert_equal(site, source)


def promoted_replica_continues(site: Site) -> None:
    source = filled(site, "repl-ping-replica-period 50")
    replica = source.add_replica()
    process = follow(site, source, "--give-up-after", "1s")
    source("move key1 1")
    await_value(site, "count", source("incr count"))
    wait_until("the replica is current", lambda: replica("get count"))
    source.kill()
    assert process.wait(30) != 0
    replica("replicaof no one")
    replica("incr count")
    resumed = copy(site, replica)
    ends(resumed)
    assert records(resumed, "equal")[-1]["snapshots"] == 0
    assert_equal(site, replica)


def last_writes_of_a_dead_source_arrive(site: Site) -> None:
    source = filled(site)
    process = follow(site, source, "--give-up-after", "1s")
    site.node.process.send_signal(signal.SIGSTOP)
    for _ in range(5):
        source("incr count")
        time.sleep(0.1)
    source("move key1 1")
    # Only the source knows the keys of a command that Ringwood lacks.
    has_arrays = not source.refuses("arset array 0 a", "unknown")
    source("incr count")
    time.sleep(0.1)
    source.kill()
    time.sleep(0.3)
    site.node.process.send_signal(signal.SIGCONT)
    assert process.wait(30) != 0
    assert Client(site.port)("get count") == "6"
    assert ("any key may differ" if has_arrays else "key1") in process.output()


def every_kind_of_write_prevents_the_switch(site: Site) -> None:
    source = Server(site)
    for write in "del key{}", "hdel hash {}", "move key{} 1":
        for number in range(KEYS):
            source(f"set key{number} 1")
            source(f"hset hash {number} 1")
        process = interrupt(follow(site, source))
        for number in range(KEYS):
            if process.poll() is None:
                source(write.format(number))
                time.sleep(0.2)
        ends(process, 1, "still gets writes")
    # Keys that expire do not prevent it.
    process = follow(site, source)
    for number in range(KEYS):
        source(f"set short{number} 1 px {100 * number + 100}")
    ends(interrupt(process))


def default_ttl_and_reserved_key(site: Site) -> None:
    source = filled(site)
    source("set ringwood:import mine")
    ends(site.ringwood("namespace", "create", "redis", "--mode", "strong", "--default-ttl", "1h"))
    process = follow(site, source)
    source("set later 1")
    interrupt(process).wait(30)
    assert list(differences(source, Client(site.port))) == ["ringwood:import"]
    ends(process, 6, "ringwood:import")


def printed_commands_carry_the_settings_over(site: Site) -> None:
    settings = {
        "maxmemory": "99000000",
        "maxmemory-policy": "volatile-lru",
        "notify-keyspace-events": "$xE",
    }
    source = filled(site, *map(" ".join, settings.items()))
    source("move key1 1")
    process = copy(site, source)
    ends(process)
    for line in records(process, "warning"):
        program, _, rest = line["warning"].partition("run: ")[2].partition(" ")
        ends(
            site.ringwood(*rest.split())
            if program == "ringwood"
            else site.start("sh", "-c", f"{program} {rest}")
        )
    target = Client(site.port)
    for database in 0, 1:
        target("select", database)
        assert {name: target("config get", name)[1] for name in settings} == settings
    assert "run:" not in ends(copy(site, source, "--replace"), 0, "evicts keys")


def full_source(site: Site) -> None:
    source = filled(site)
    source("rpush queue", *range(5000))
    source("config set maxmemory 1")
    assert source.refuses("set more 1", "OOM")
    process = copy(site, source, "--follow")
    while process.poll() is None and not records(process, "equal"):
        source("lpop queue")
        time.sleep(0.002)
    assert await_equal(process)["recopied"] == 0
    ends(interrupt(process))
    assert_equal(site, source)


def user_with_the_documented_rights(site: Site) -> None:
    source = filled(site)
    names = ["psync", "replconf", "info", "select", "scan", "exists", "multi", "exec", "dump"]
    names += ["command", "pexpiretime" if source.version >= (7,) else "pttl"]
    source("acl setuser mover on >secret ~*", *(f"+{name}" for name in names))
    url = source.url.replace("//", "//mover:secret@")
    ends(site.ringwood("import", "redis", url), 0, "refuses CONFIG GET")
    assert_equal(site, source)


def nothing_stays_on_the_source(site: Site) -> None:
    source = filled(site, "maxmemory-policy allkeys-lfu", "lfu-decay-time 0")

    def state() -> list[object]:
        info = source.info()
        names = "connected_clients", "connected_slaves", "number_of_cached_scripts", "db0"
        uses = source("object freq key1") if source.version >= (7, 2) else None
        files = list(source.directory.iterdir())
        return [[info[name] for name in names], uses, files, pairs(source("config get *"))]

    def assert_untouched() -> None:
        wait_until("the source is as before", lambda: state() == before, 5)

    before = state()
    ends(copy(site, source))
    assert_untouched()
    ends(copy(site, source), 1, "--replace")
    assert_untouched()
    for number in signal.SIGINT, signal.SIGHUP, signal.SIGKILL:
        process = follow(site, source, "--replace")
        process.send_signal(number)
        process.wait(30)
        assert_untouched()
    process = follow(site, source, "--give-up-after", "1s")
    site.node.kill()
    assert process.wait(30) != 0
    assert_untouched()


def snapshot_file_is_announced(site: Site) -> None:
    source = filled(site, "repl-diskless-sync no", "repl-backlog-size 1mb")
    assert answer_at_terminal(site, source, b"n\n") == 1
    assert not list(source.directory.iterdir())
    assert answer_at_terminal(site, source, b"y\n") == 0
    process = follow(site, source, "--replace", "--allow-source-file")
    process.kill()
    assert "RDB file" not in process.output()
    source.await_info("connected_slaves", "0")
    # The import can no longer resume from the backlog.
    for _ in range(30):
        source("set large", "x" * 100_000)
    ends(copy(site, source), 0, "RDB file")
    assert_equal(site, source)


def answer_at_terminal(site: Site, source: Server, answer: bytes) -> int:
    ours, theirs = pty.openpty()
    for descriptor in ours, theirs:
        site.stack.callback(os.close, descriptor)
    os.write(ours, answer)
    command = [str(site.binary), "--url", site.node.url, "import", "redis", source.url]
    with Process(command, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        return process.wait(60)


def self_signed_source(site: Site) -> None:
    # Like those of Redis's own guides, the certificates list no host.
    cert, key = site.self_signed("redis")
    other, other_key = site.self_signed("other")
    ends(site.start("openssl", *f"req -new -key {other_key} -subj /CN=client -out csr".split()))
    # OpenSSL 3.0 gives this certificate X.509 version 1.
    signing = f"x509 -req -in csr -CA {cert} -CAkey {key} -set_serial 1 -out client.crt"
    ends(site.start("openssl", *signing.split()))
    port = next(site.ports)
    files = f"tls-cert-file {cert}", f"tls-key-file {key}", f"tls-ca-cert-file {cert}"
    source = filled(site, f"tls-port {port}", *files)
    command = ["import", "redis", f"rediss://{HOST}:{port}", "--replace"]
    command += ["--source-cert", "client.crt", "--source-key", other_key]
    for flags in ["--source-ca-cert", cert], ["--source-insecure"]:
        source("incr count")
        ends(site.ringwood(*command, *flags))
        assert_equal(site, source)
    ends(site.ringwood(*command, "--source-ca-cert", other), 1, "not issued by a trusted CA")


def replicated_commands(site: Site) -> None:
    source = filled(site)
    process = follow(site, source)
    marks = write_all(source)
    assert_copied(site, source, interrupt(process), {key for key in marks if marks[key] == "!!"})


def entry_that_was_not_pending(site: Site) -> None:
    """The stream exists beforehand, because the import compares every new key in any case."""
    source = Server(site)
    source("xadd stream 1 f v")
    source("xadd stream 2 f v")
    source("xgroup create stream g 0")
    source("xreadgroup group g c count 1 streams stream >")
    process = follow(site, source)
    source("xackdel stream g ids 2 1 2" if source.version >= (8, 2) else "xack stream g 1 2")
    ends(interrupt(process))
    assert_equal(site, source)


def swapped_databases(site: Site) -> None:
    """SWAPDB causes a comparison of all keys, which would hide the faults of other commands."""
    source = filled(site)
    process = follow(site, source)
    source("swapdb 0 1")
    wait_until("all keys are copied", lambda: await_equal(process)["recopied"] == 2 * KEYS)
    ends(interrupt(process))
    assert_equal(site, source)


def logged_commands(site: Site) -> None:
    source = filled(site, "appendonly yes", "appendfsync no")
    marks = write_all(source)
    source("swapdb 3 4")
    source("config set appendonly no")
    process = site.ringwood("import", "aof", *source.directory.glob("appendonly*"))
    assert_copied(site, source, process, {key for key in marks if marks[key]})


def assert_copied(site: Site, source: Server, process: Process, lost: set[str]) -> None:
    """Checks that only the cases `lost` differ, and that the import has listed their keys."""
    assert process.wait(60) in (0, 6), process.describe_exit()
    target = Client(site.port)
    found = differences(source, target)
    assert {key.partition(":")[0] + ":" for key in found} == lost, found
    skipped = records(process, "skipped")[-1]["skipped_names"]
    assert {one["name"].split()[0] for one in skipped} == set(found), skipped
    assert source.version < (7,) or target("fcall two 0") == 2
    ends(process, 6 if lost else 0)


if __name__ == "__main__":
    main(
        [
            failover_chooses_the_real_replica,
            failover_without_a_replica_keeps_the_primary,
            wait_does_not_count,
            min_replicas_does_not_count,
            shutdown_does_not_wait,
            sentinel_does_not_learn_of_the_import,
            cut_off_replica_is_not_equal,
            stalled_replica_is_not_equal,
            writable_replica_is_compared_again,
            clients_wait_for_the_end_or_a_promotion,
            failed_change_of_a_function_is_a_loss,
            empty_restart,
            restart_from_an_old_snapshot,
            restart_from_a_current_snapshot,
            restart_from_a_log,
            expired_backlog,
            promoted_replica_continues,
            last_writes_of_a_dead_source_arrive,
            every_kind_of_write_prevents_the_switch,
            default_ttl_and_reserved_key,
            printed_commands_carry_the_settings_over,
            full_source,
            user_with_the_documented_rights,
            nothing_stays_on_the_source,
            snapshot_file_is_announced,
            self_signed_source,
            replicated_commands,
            entry_that_was_not_pending,
            swapped_databases,
            logged_commands,
        ],
        "--resp-listen",
    )
