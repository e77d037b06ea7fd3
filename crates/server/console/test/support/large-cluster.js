/** @file Stands in for the reports of a cluster that is too large to start on one machine. */

export const NODES = 1000;
export const PARTITIONS = 4096;

/**
 * Makes a tab see 1,000 nodes in five zones, of which ten are down, and 4,096 partitions, of which
 * 400 are moving. Every summary has a new epoch and another placement, which is the worst case.
 */
export async function simulateLargeCluster(page) {
  let epoch = 0;
  const name = (index) => `node-${index % NODES}`;
  const isDown = (index) => index % 100 === 7;
  // The offsets put the three replicas into different zones.
  const replicasOf = (partition) =>
    [0, 331, 662].map((offset) => (partition * 37 + epoch + offset) % NODES);
  const partitions = () =>
    Array.from({ length: PARTITIONS }, (_, partition) => ({
      partition,
      replicas: replicasOf(partition).map(name),
      rebuilding: [],
      under_replicated: replicasOf(partition).some(isDown),
    }));
  const nodes = Array.from({ length: NODES }, (_, index) => ({
    name: name(index),
    id: String(index),
    state: isDown(index) ? "down" : "healthy",
    why: "simulated",
    trouble: null,
    zone: `zone-${index % 5}`,
    role: "data",
    partitions: 12,
    client_address: "192.0.2.1:7400",
  }));
  const move = (_, index) => {
    const [from, ...staying] = replicasOf(index * 10);
    const to = name(from + 5);
    const stage = index % 10 === 0 ? "copying" : "waiting";
    return {
      partition: index * 10,
      from: name(from),
      to,
      stage,
      wanted: [to, ...staying.map(name)],
    };
  };
  const reports = {
    "": () => ({
      cluster: "simulated",
      epoch: ++epoch,
      nodes: { healthy: NODES - 10, down: 10 },
      partitions: PARTITIONS,
      replicas: 3,
      partitions_under_replicated: 120,
      blocked: [],
      shards: { count: 0, leaders: {}, outgrown: [], split_budgets: {} },
      moves: 400,
      rebuilding: 0,
      leader: name(0),
    }),
    "/nodes": () => ({ nodes }),
    "/partitions": () => ({ partitions: partitions() }),
    "/moves": () => ({ moves: Array.from({ length: 400 }, move), progress: null }),
  };
  for (const [path, report] of Object.entries(reports)) {
    await page.route(`**/v1/cluster${path}`, (route) => route.fulfill({ json: report() }));
  }
}
