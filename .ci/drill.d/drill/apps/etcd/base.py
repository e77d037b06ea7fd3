"""The family of applications that speak etcd's protocol."""

from pathlib import Path

from drill.apps.base import Application

# During these events, a namespace has no quorum, is missing, or goes back in time.
OUTAGES = ("lost-quorum", "restore", "recreate", "undrop")


class EtcdApplication(Application):
    """An application whose scoped credential selects its namespace."""

    policy = "--mode strong --keep-versions 1h"
    has_scoped_token = True
    has_certificate = True

    @property
    def endpoints(self) -> list[str]:
        return [node.etcd_endpoint for node in self.cluster.nodes]

    @property
    def identity(self) -> Path:
        """The folder with its client certificate."""
        return self.cluster.ca.with_name(self.token)

    def namespaces(self) -> dict[str, str]:
        return {self.name: self.policy}
