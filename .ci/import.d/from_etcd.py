"""Checks `import etcd` against the `etcd` on the PATH, and reads the copy through etcd's protocol.

Usage: from_etcd.py PATH-OF-RINGWOOD [CHECK...]
"""

import json
import signal
import time
from base64 import b64encode
from contextlib import closing, suppress
from http.client import HTTPConnection

from harness import Site, ends, main, records
from launcher import HOST, PATIENCE, Json, Process, cluster, wait_until


class Gateway:
    """The JSON gateway on one port."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.url = f"http://{HOST}:{port}"

    def call(self, path: str, *, may_fail: bool = False, **body: object) -> Json:
        content = json.dumps(body, default=lambda data: b64encode(data).decode())
        with closing(HTTPConnection(HOST, self.port, PATIENCE)) as connection:
            connection.request("POST", f"/v3beta/{path}", content)
            response = connection.getresponse()
            reply: Json = json.load(response)
        assert may_fail or response.status == 200, reply
        return reply

    def put(self, key: bytes, value: bytes = b"value", lease: int = 0) -> int:
        return int(self.call("kv/put", key=key, value=value, lease=lease)["header"]["revision"])

    def fill(self, hundreds: int) -> None:
        for batch in range(hundreds):
            puts = [{"key": b"/many/%d/%d" % (batch, one), "value": b"v"} for one in range(100)]
            self.call("kv/txn", success=[{"request_put": one} for one in puts])

    def contents(self) -> tuple[list[Json], dict[str, str]]:
        """Returns all keys, and the granted TTL of each lease."""
        ids = [one["ID"] for one in self.call("kv/lease/leases").get("leases", [])]
        ttls = {one: self.call("kv/lease/timetolive", ID=one)["grantedTTL"] for one in ids}
        return self.call("kv/range", key=b"\0", range_end=b"\0").get("kvs", []), ttls


class Etcd(Gateway):
    """A real etcd. With `tls`, which are its flags for that, it has a second port."""

    def __init__(self, site: Site, *tls: str) -> None:
        super().__init__(next(site.ports))
        self._site = site
        self.tls_url = f"https://{HOST}:{next(site.ports)}"
        peer = f"http://{HOST}:{next(site.ports)}"
        urls = f"{self.url},{self.tls_url}" if tls else self.url
        self._flags = [f"--listen-client-urls={urls}", f"--advertise-client-urls={urls}", *tls]
        self._flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        self._flags += [f"--initial-cluster=default={peer}", f"--data-dir=etcd-{self.port}"]
        self.start()

    def start(self) -> None:
        def is_ready() -> bool:
            with suppress(OSError):
                return "header" in self.call("kv/range", may_fail=True, key=b"a")
            return False

        self.process = self._site.start("etcd", *self._flags)
        wait_until("etcd is ready", is_ready)

    def control(self, command: str) -> None:
        ends(self._site.start("etcdctl", "--endpoints", self.url, *command.split()))


def copy(site: Site, *args: str) -> Process:
    return site.ringwood("import", "etcd", *args)


def copy_until_paused(site: Site, source: Etcd, paused: Process | None, *flags: str) -> Process:
    """Starts an import, and pauses it or another process when its namespace is a standby."""
    process = copy(site, source.url, *flags)
    while "standby" not in str(site.node.call("GET", "/v1/namespaces/etcd/role", may_fail=True)):
        assert process.poll() is None, process.describe_exit()
    (paused or process).send_signal(signal.SIGSTOP)
    return process


def exact_copy(site: Site) -> None:
    source = Etcd(site)
    source.fill(3)
    for lease in 7, -7, 2**63 - 1:
        source.call("lease/grant", ID=lease, TTL=600 + lease % 10)
    source.put(b"\0", b"", lease=-7)
    source.put(b"\xff\xff", bytes(range(256)), lease=7)
    source.put(b"large", b"x" * 1_500_000)
    source.call("kv/deleterange", key=b"/many/0/1")
    revision = max(source.put(b"changed") for _ in range(3))
    before = source.call("maintenance/status")["raftIndex"]
    target = Gateway(site.port)
    # This creates the namespace, as a health check would.
    assert target.contents() == ([], {})

    process = copy(site, source.url)
    ends(process)
    assert records(process, "verified")[0]["verified"] == 303
    assert source.call("maintenance/status")["raftIndex"] == before, "the source was written to"
    assert target.contents() == source.contents()
    unchanged = {"key": b"changed", "target": "MOD", "mod_revision": revision}
    assert target.call("kv/txn", compare=[unchanged])["succeeded"]
    assert target.put(b"changed") > revision
    assert "compacted" in str(target.call("kv/range", may_fail=True, key=b"a", revision=revision))
    target.call("kv/lease/revoke", ID=-7)
    assert "kvs" not in target.call("kv/range", key=b"\0")


def existing_namespace(site: Site) -> None:
    source = Etcd(site)
    target = Gateway(site.port)
    target.put(b"ours")
    ends(copy(site, source.url, "--replace"), 1, "the source is empty")
    source.put(b"theirs")
    ends(copy(site, source.url), 1, "--replace")
    ends(copy(site, target.url, "--replace"), 1, "itself")
    assert "kvs" in target.call("kv/range", key=b"ours")
    for _ in range(2):
        revision = target.put(b"ours")
        ends(copy(site, source.url, "--replace"))
        assert target.contents() == source.contents()
        assert target.put(b"ours") > revision

    ends(site.ringwood("namespace", "create", "team", "--mode", "strong", "--bytes-max", "1GiB"))
    ends(site.ringwood("token", "create", "kube", "--role", "writer", "--namespace", "team"))
    ends(copy(site, source.url, "-n", "team"), 1, "(kube)")
    ends(copy(site, source.url, "-n", "team", "--replace"), 0, "kube")
    assert site.node.call("GET", "/v1/namespaces/team")["policy"]["bytes_max"] == 2**30


def changes_during_the_import(site: Site) -> None:
    source = Etcd(site)
    source.fill(50)
    target = Gateway(site.port)
    for path, flags, code, text in [
        ("kv/put", [], 1, "new has changed"),
        ("kv/deleterange", [], 1, "new has changed"),
        ("kv/put", ["--allow-writes"], 0, ""),
    ]:
        site.node.call("DELETE", "/v1/namespaces/etcd", may_fail=True)
        before = source.contents()
        process = copy_until_paused(site, source, None, *flags)
        source.call(path, key=b"new")
        assert "header" not in target.call("kv/put", may_fail=True, key=b"stray")
        process.send_signal(signal.SIGCONT)
        ends(process, code, text)
    assert target.contents() == before


def failed_import_serves_no_client(site: Site) -> None:
    source = Etcd(site)
    source.put(b"a")
    source.put(b"b" * 100_000)
    assert copy(site, source.url).wait(PATIENCE) != 0
    target = Gateway(site.port)
    for path in "kv/range", "kv/put":
        reply = target.call(path, may_fail=True, key=b"a")
        assert "header" not in reply, reply
    source.call("kv/deleterange", key=b"b" * 100_000)
    ends(copy(site, source.url))
    assert target.contents() == source.contents()
    target.put(b"ours")


def lease_that_ends_on_the_source(site: Site) -> None:
    source = Etcd(site)
    source.fill(50)
    for lease in range(1, 101):
        source.call("lease/grant", ID=lease, TTL=600)
        source.put(b"held/%d" % lease, lease=lease)
    process = copy_until_paused(site, source, None)
    source.call("kv/lease/revoke", ID=1)
    process.send_signal(signal.SIGCONT)
    ends(process)
    assert Gateway(site.port).contents() == source.contents()


def short_lease_outlasts_a_restart_of_the_source(site: Site) -> None:
    source = Etcd(site)
    source.fill(50)
    source.call("lease/grant", ID=1, TTL=4)
    source.put(b"held", lease=1)
    process = copy_until_paused(site, source, source.process, "--allow-writes")
    source.process.kill()
    time.sleep(6)
    source.start()
    ends(process)
    target = Gateway(site.port)
    assert "kvs" in target.call("kv/range", key=b"held")
    wait_until("the lease ends", lambda: "kvs" not in target.call("kv/range", key=b"held"))


def cluster_that_loses_a_node(site: Site) -> None:
    source = Etcd(site)
    source.fill(50)
    source.call("lease/grant", ID=-1, TTL=600)
    source.put(b"held", lease=-1)
    members = site.stack.enter_context(cluster(site.binary, "--partitions", "8"))
    site.node = members.nodes[1]
    process = copy_until_paused(site, source, None)
    leader = members.await_leader("etcd")
    leader.kill()
    process.send_signal(signal.SIGCONT)
    port = next(site.ports)
    leader.start("--etcd-listen", f"{HOST}:{port}")
    ends(process)
    members.await_healthy()
    assert Gateway(port).contents() == source.contents()


def certificates_and_users(site: Site) -> None:
    ends(site.ringwood("cert", "create", f"n1={HOST}"))
    ca, cert, key = (f"certs/n1/{name}" for name in ("ca.crt", "tls.crt", "tls.key"))
    files = f"--trusted-ca-file={ca}", f"--cert-file={cert}", f"--key-file={key}"
    source = Etcd(site, "--client-cert-auth", *files)
    source.put(b"secret")
    contents = source.contents()
    ends(copy(site, source.tls_url), 1, "--cacert")
    ends(copy(site, source.tls_url, "--cacert", ca), 1, "--cert")
    ends(copy(site, source.url, "--cacert", ca), 2, "https://")
    ends(copy(site, source.tls_url, "--cacert", ca, "--cert", cert, "--key", key, "--user", "a:b"))

    for command in "user add root:open:sesame", "user add guest:word", "auth enable":
        source.control(command)
    ends(copy(site, source.url, "--replace"), 1, "--user")
    ends(copy(site, source.url, "--replace", "--user", "guest:word"), 1, "may read all keys")
    ends(copy(site, source.url, "--replace", "--user", "root:wrong"), 1, "authentication failed")
    assert Gateway(site.port).contents() == contents
    ends(copy(site, source.url, "--replace", "--user", "root:open:sesame"), 0, "token create")
    assert Gateway(site.port).contents() == contents


def self_signed_sources(site: Site) -> None:
    cert, key = site.self_signed("etcd", "-addext", f"subjectAltName=IP:{HOST}")
    other, _ = site.self_signed("other", "-addext", f"subjectAltName=IP:{HOST}")
    plain = Etcd(site, f"--cert-file={cert}", f"--key-file={key}")
    # This certificate has a key on the curve P-521.
    automatic = Etcd(site, "--auto-tls")
    generated = f"etcd-{automatic.port}/fixtures/client/cert.pem"
    for source, own in (plain, cert), (automatic, generated):
        for flags in ["--cacert", own], ["--insecure-skip-tls-verify"]:
            source.put(b"key")
            output = ends(copy(site, source.tls_url, "--replace", *flags))
            assert ("not verified" in output) == (len(flags) == 1), output
            assert Gateway(site.port).contents() == source.contents()
        ends(copy(site, source.tls_url, "--cacert", other), 1, "not issued by a trusted CA")
    # As in etcdctl, the flag does not turn TLS on. Its variable may be set for other servers.
    for url in plain.url, f"{HOST}:{plain.port}":
        output = ends(copy(site, url, "--replace", "--insecure-skip-tls-verify"))
        assert "not verified" not in output, output


def wrong_addresses(site: Site) -> None:
    source = Etcd(site)
    closed = f"{HOST}:{next(site.ports)}"
    ends(copy(site, closed), 1, "nothing was imported")
    ends(copy(site, site.node.url), 1, "not the client port")
    assert "sesame" not in ends(copy(site, f"http://root:sesame@{closed}"), 2, "HOST[:PORT]")
    assert "policy" not in site.node.call("GET", "/v1/namespaces/etcd", may_fail=True)
    ends(copy(site, f"{closed},{source.url}"))


if __name__ == "__main__":
    main(
        [
            exact_copy,
            existing_namespace,
            changes_during_the_import,
            failed_import_serves_no_client,
            lease_that_ends_on_the_source,
            short_lease_outlasts_a_restart_of_the_source,
            cluster_that_loses_a_node,
            certificates_and_users,
            self_signed_sources,
            wrong_addresses,
        ],
        "--etcd-listen",
    )
