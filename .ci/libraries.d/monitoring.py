"""Reads a node with collectd, the Nagios plugin check_redis, and django-redisboard.

Usage: monitoring.py PATH-OF-RINGWOOD
"""

import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path

from redis import Redis

from launcher import HOST, PATIENCE, node, server, wait_until

COLLECTD_SERIES = {"memory_lua", "ps_cputime-children", "total_bytes-input", "total_bytes-output"}
NAGIOS_FIELDS = ["latest_fork_usec", "mem_fragmentation_ratio", "used_cpu_sys_children"]


def main(binary: Path) -> None:
    with node(binary, redis_port=0) as running:
        assert running.redis_port
        for check in check_collectd, check_nagios, check_redisboard:
            check(running.redis_port)
    print("monitoring: collectd, Nagios and django-redisboard get their figures")


def check_collectd(port: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        config = folder / "collectd.conf"
        config.write_text(f"""
            Hostname "test"
            BaseDir "{folder}"
            Interval 1
            LoadPlugin csv
            LoadPlugin redis
            <Plugin redis>
              <Node "ringwood">
                Host "{HOST}"
                Port "{port}"
              </Node>
            </Plugin>
        """)
        with server(folder / "collectd.log", "collectd", "-f", "-C", config):
            wait_until(
                f"collectd has written {COLLECTD_SERIES}",
                lambda: all(any(folder.rglob(f"{series}-*")) for series in COLLECTD_SERIES),
                seconds=15,
            )


def check_nagios(port: int) -> None:
    command = ["check_redis", "-H", HOST, "-p", str(port), "-A"]
    output = subprocess.check_output(command, text=True, timeout=PATIENCE)
    assert all(f" {field}=" in output for field in NAGIOS_FIELDS), output


def check_redisboard(port: int) -> None:
    with Redis(HOST, port) as client:
        client.hset("user", "name", "Ada")
    # The models can be imported only after the setup.
    import_module("django.conf").settings.configure(INSTALLED_APPS=["redisboard"])
    import_module("django").setup()
    display = import_module("redisboard.models").RedisServer(url=f"redis://{HOST}:{port}").display
    assert "utilization" in display.cpu()
    # The subclass only adds HTML, for which it needs the URLs of the admin site.
    [key] = import_module("redisboard.data").BaseDisplay.keys(display, 0, [b"user"])
    assert (key.type, key.length) == ("hash", 1), key
    assert key.idletime is not None, key


if __name__ == "__main__":
    main(Path(sys.argv[1]))
