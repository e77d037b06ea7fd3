"""The table of events, and the order in which a seed runs them.

A procedure leaves the cluster whole. The checks after it are the same for all events.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from drill.events import (
    caches,
    data,
    disaster,
    discovery,
    etcd,
    failovers,
    faults,
    growth,
    libraries,
    maintenance,
    mistakes,
    region,
    restarts,
    standby,
)
from drill.options import Options
from drill.stage import Stage


@dataclass(frozen=True)
class Event:
    procedure: Callable[[Stage], None]
    # The heading of its row in the manual. An event that only tests has none.
    title: str | None = None
    # Whether the cluster must still run the previous release.
    needs_previous: bool = False

    @property
    def name(self) -> str:
        return self.procedure.__name__.replace("_", "-")


UPGRADES = [
    Event(maintenance.rollback, "Upgrade all nodes but one, and roll back", needs_previous=True),
    Event(maintenance.held_upgrade, "Upgrade all nodes, and roll back", needs_previous=True),
    Event(maintenance.upgrade, "Rolling upgrade", needs_previous=True),
]
SHUFFLED = [
    Event(maintenance.rolling_restart, "Rolling restart"),
    Event(restarts.restarts_beside_rebuild),
    Event(maintenance.certificates, "Renew the certificates"),
    Event(maintenance.keys, "Rotate the encryption keys"),
    Event(maintenance.tokens, "Restart the clients with new tokens"),
    Event(growth.shards_auto, "`--shards auto`"),
    Event(growth.split, "Split every shard"),
    Event(growth.add_node, "Add a node"),
    Event(growth.replace_node, "Replace a node"),
    Event(growth.decommission, "Decommission a node"),
    Event(growth.quota, "Change the quotas"),
    Event(data.backup, "Back up and verify"),
    Event(data.prune, "Prune backups"),
    Event(data.restore, "`FLUSHALL`, and restore everything"),
    Event(data.export_import, "Export and import"),
    Event(data.recreate, "Drop and recreate the namespace"),
    Event(standby.change_mode),
    Event(mistakes.undrop, "Drop the namespace, and undrop it"),
    Event(mistakes.revert, "Revert a bad batch of writes"),
    Event(faults.killed_node, "A node is killed"),
    Event(faults.frozen_node, "A node freezes"),
    Event(restarts.abandoned_writes),
    Event(faults.cut_off_node, "A node is cut off from its peers"),
    Event(faults.lost_quorum, "20 s without a quorum"),
    Event(faults.full_disk, "A disk is full"),
    Event(faults.damaged_disk, "A disk is damaged"),
    Event(faults.lost_disk, "A disk is lost"),
    Event(faults.lost_and_damaged_disks, "A disk is lost, and another is damaged"),
    Event(faults.long_outage, "A node is down while sessions with a quota expire"),
    Event(region.lost_region, "Add a region, lose it and fail over"),
]
# This event checks that the space of the whole run returns.
LAST = Event(data.compact, "Compact all nodes")
# These events bring their own clients or take long, and run only in the short drill or by name.
EXTRAS = [
    Event(libraries.library_features),
    Event(failovers.subscriber_failover),
    Event(failovers.leader_kills),
    Event(discovery.sentinel_clients),
    Event(discovery.cluster_clients),
    Event(caches.local_caches),
    Event(faults.growth_with_kills),
    Event(disaster.lost_cluster),
    Event(standby.standby_and_back),
    Event(etcd.many_objects),
    Event(etcd.kubernetes_compaction),
    Event(etcd.kubernetes_partition),
    Event(etcd.move_from_etcd),
    Event(etcd.postgres_failover),
    Event(etcd.each_node_dies),
    Event(etcd.each_node_hangs),
    Event(etcd.rapid_faults),
]
EVENTS = {event.name: event for event in [*UPGRADES, *SHUFFLED, LAST, *EXTRAS]}
SHORT = ["library-features", "subscriber-failover", "abandoned-writes", "restarts-beside-rebuild"]
SHORT += ["restore", "lost-region"]
# In each pair, the second event would otherwise have to do the work of the first.
ORDERED_PAIRS = [("shards-auto", "split"), ("add-node", "decommission"), ("backup", "prune")]


def plan(options: Options, random: Random) -> list[Event]:
    if options.events or options.short:
        return [EVENTS[name] for name in options.events or SHORT]
    events = random.sample(SHUFFLED, len(SHUFFLED))
    for pair in ORDERED_PAIRS:
        first, second = sorted(events.index(EVENTS[name]) for name in pair)
        events[first], events[second] = (EVENTS[name] for name in pair)
    return [*(UPGRADES if options.previous else []), *events, LAST]
