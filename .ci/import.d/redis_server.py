"""A launcher of real Redis servers."""

from contextlib import suppress

from harness import Site
from launcher import HOST, wait_until
from redis_client import Client


class Server(Client):
    """The `redis-server` on the PATH, without persistence, and a connection to it."""

    def __init__(self, site: Site, *settings: str, is_sentinel: bool = False) -> None:
        self._site = site
        self.port = next(site.ports)
        self.url = f"redis://{HOST}:{self.port}"
        self.directory = site.directory / str(self.port)
        self.directory.mkdir()
        lines = [f"bind {HOST}", f"port {self.port}", f"dir {self.directory}", 'save ""']
        lines += ["repl-diskless-sync yes", "repl-diskless-sync-delay 0"]
        lines += ["repl-ping-replica-period 1", *settings]
        config = self.directory.with_suffix(".conf")
        config.write_text("\n".join(lines))
        self._command = ["redis-server", str(config), *(["--sentinel"] if is_sentinel else [])]
        self.start()
        self.version = tuple(map(int, self.info()["redis_version"].split(".")))

    def start(self) -> None:
        def is_ready() -> bool:
            with suppress(ConnectionError):
                self.connect()
                return self.info().get("loading") != "1"
            return False

        self.process = self._site.start(*self._command)
        wait_until("the server is ready", is_ready)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def add_replica(self, *settings: str) -> "Server":
        replica = Server(self._site, f"replicaof {HOST} {self.port}", *settings)
        replica.await_info("master_link_status", "up")
        self("set replicated", replica.port)
        wait_until("the stream flows", lambda: replica("get replicated") == str(replica.port))
        return replica
