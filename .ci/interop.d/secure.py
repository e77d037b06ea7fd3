"""Runs the manual's secured cluster, and searches its traffic and its files for plain text.

Real clients write and read random markers through every protocol. No marker may appear in the
recorded traffic or in the data directories, and the audit logs may hold only the keys. As a
control, the same searches must find the markers in a cluster without TLS and encryption.

Usage: secure.py BINARY
"""

import base64
import json
import secrets
import sys
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import CompletedProcess

from launcher import NODES
from secure_cluster import Cluster, manual_cluster

CA = "certs/ca.crt"
# The first bytes of a TLS handshake record.
TLS_HANDSHAKE = b"\x16\x03"


@dataclass
class Markers:
    """The secrets of a test: a key and a value for each client, and the tokens."""

    tokens: dict[str, str]
    keys: dict[str, str] = field(default_factory=dict)
    values: dict[str, str] = field(default_factory=dict)

    def draw(self, client: str) -> tuple[str, str]:
        self.keys[client], self.values[client] = secrets.token_hex(16), secrets.token_hex(16)
        return self.keys[client], self.values[client]

    def kinds_in(self, contents: list[bytes]) -> set[str]:
        """Returns the kinds of marker that occur, as they are or in base64."""
        kinds = {"key": self.keys, "value": self.values, "token": self.tokens}
        return {
            kind
            for kind, markers in kinds.items()
            for marker in markers.values()
            for form in (marker, encode(marker).rstrip("="))
            if any(form.encode() in content for content in contents)
        }


def main(binary: Path) -> None:
    with manual_cluster(binary, is_secured=True) as cluster:
        markers = use(cluster)
        cluster.stop()
        found = search(cluster, markers)
        assert not any(found.values()), f"plain text was found: {found}"
        for kind in cluster.relays:
            streams = recorded(cluster, kind)
            assert streams and all(s.startswith(TLS_HANDSHAKE) for s in streams), f"{kind} is plain"
        check_audit_logs(cluster, markers)
    print("security.md: the secured cluster shows no plain text")

    with manual_cluster(binary, is_secured=False) as cluster:
        markers = use(cluster)
        cluster.stop()
        found = search(cluster, markers)
    data, everything = {"key", "value"}, {"key", "value", "token"}
    expected = {"http": everything, "redis": everything, "peer": data, "disk": data}
    assert found == expected, f"the control found {found}"
    print("security.md: the same searches find the markers of a plain cluster")


def use(cluster: Cluster) -> Markers:
    """Writes and reads a marker with each client, and sends a request with a wrong token."""
    tokens = {path.stem: path.read_text().strip() for path in cluster.folder.glob("*.token")}
    markers = Markers(tokens | {"wrong": secrets.token_hex(16)})
    token = tokens["app"]

    key, value = markers.draw("cli")
    output(ringwood(cluster, "put", key, value))
    assert output(ringwood(cluster, "get", key)) == value

    key, value = markers.draw("curl")
    output(curl(cluster, token, key, "--request", "PUT", "--data-binary", value))
    assert output(curl(cluster, token, key)) == value
    assert "401" in curl(cluster, markers.tokens["wrong"], key).stderr

    key, value = markers.draw("grpcurl")
    output(grpcurl(cluster, token, "Put", key=key, value=value))
    assert encode(value) in output(grpcurl(cluster, token, "Get", key=key))

    key, value = markers.draw("redis-cli")
    assert output(redis_cli(cluster, token, "SET", key, value)) == "OK"
    assert output(redis_cli(cluster, token, "GET", key)) == value
    return markers


def ringwood(cluster: Cluster, *arguments: str) -> CompletedProcess[str]:
    options = ["--url", url(cluster, 1), "--token-file", "app.token"]
    options += ["--ca-cert", CA] if cluster.is_secured else []
    return cluster.run("ringwood", *options, *arguments)


def curl(cluster: Cluster, token: str, key: str, *options: str) -> CompletedProcess[str]:
    options += ("--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert", CA)
    options += ("--header", f"Authorization: Bearer {token}")
    return cluster.run("curl", *options, f"{url(cluster, 2)}/kv/{key}")


def grpcurl(cluster: Cluster, token: str, method: str, **fields: str) -> CompletedProcess[str]:
    options = ["-cacert", CA] if cluster.is_secured else ["-plaintext"]
    options += ["-H", f"authorization: Bearer {token}"]
    options += ["-d", json.dumps({name: encode(text) for name, text in fields.items()})]
    address = f"localhost:{cluster.port('http', 3)}"
    return cluster.run("grpcurl", *options, address, f"ringwood.v1.KvService/{method}")


def redis_cli(cluster: Cluster, token: str, *command: str) -> CompletedProcess[str]:
    options = ["--tls", "--cacert", CA] if cluster.is_secured else []
    options += ["-p", str(cluster.port("redis", 1)), "--no-auth-warning", "--pass", token]
    return cluster.run("redis-cli", *options, *command)


def url(cluster: Cluster, node: int) -> str:
    scheme = "https" if cluster.is_secured else "http"
    return f"{scheme}://localhost:{cluster.port('http', node)}"


def output(result: CompletedProcess[str]) -> str:
    assert result.returncode == 0, result
    return result.stdout.strip()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def search(cluster: Cluster, markers: Markers) -> dict[str, set[str]]:
    """Returns the kinds of marker on each kind of port, and in the data directories."""
    files = [path for path in cluster.folder.glob("n*/data/**/*") if path.is_file()]
    places = {kind: recorded(cluster, kind) for kind in cluster.relays}
    places["disk"] = [path.read_bytes() for path in files]
    return {place: markers.kinds_in(contents) for place, contents in places.items()}


def recorded(cluster: Cluster, kind: str) -> list[bytes]:
    return [bytes(stream) for relay in cluster.relays[kind] for stream in relay.streams if stream]


def check_audit_logs(cluster: Cluster, markers: Markers) -> None:
    paths = list(cluster.folder.glob("n*/audit.log"))
    assert len(paths) == NODES
    for path in paths:
        output(cluster.run("ringwood", "audit", "verify", str(path)))
    logs = [path.read_bytes() for path in paths]
    assert markers.kinds_in(logs) == {"key"}
    server_logs = [path.read_bytes() for path in cluster.folder.glob("n*.log")]
    assert markers.kinds_in(server_logs) <= {"key"}

    lines = [json.loads(line) for log in logs for line in log.splitlines()]
    protocols = {"cli": "http", "curl": "http", "grpcurl": "grpc", "redis-cli": "redis"}
    for client, key in markers.keys.items():
        served = [line for line in lines if line.get("keys") == [key] and line["outcome"] == "ok"]
        callers = [(line["principal"], line["address"], line["protocol"]) for line in served]
        assert callers == 2 * [("app", "127.0.0.1", protocols[client])], f"{client}: {served}"
    assert any(line.get("code") == "UNAUTHORIZED" and not line["principal"] for line in lines)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
