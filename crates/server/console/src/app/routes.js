/** @file The table of pages. A page's code is loaded when the page is first opened. */

/**
 * The surroundings of an open page.
 *
 * @typedef {object} Context
 * @property {import("./session.js").Session} session
 * @property {URLSearchParams} parameters
 * @property {AbortSignal} signal Aborts when the user leaves the page.
 */

/**
 * @typedef {object} Route
 * @property {string} page
 * @property {string} title
 * @property {string} section
 * @property {import("./session.js").Ability} needs
 * @property {string} icon An SVG path on a grid of 20 by 20.
 * @property {() => Promise<{ open: (context: Context) => import("../lib/dom.js").Child }>} load
 */

/** @type {Route[]} */
export const ROUTES = [
  {
    page: "overview",
    title: "Overview",
    section: "Cluster",
    needs: "monitor",
    icon: "M2 10h3.5l2.5-6 4 12 2.5-6H18",
    load: () => import("../pages/overview.js"),
  },
  {
    page: "nodes",
    title: "Nodes",
    section: "Cluster",
    needs: "monitor",
    icon: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.01M6 14h.01",
    load: () => import("../pages/nodes.js"),
  },
  {
    page: "ring",
    title: "Ring",
    section: "Cluster",
    needs: "monitor",
    icon: "M10 2.5a7.5 7.5 0 1 0 7.5 7.5M10 6.5a3.5 3.5 0 1 0 3.5 3.5M13.5 3.4l3 3",
    load: () => import("../pages/ring.js"),
  },
  {
    page: "shards",
    title: "Shards",
    section: "Cluster",
    needs: "monitor",
    icon: "M3 3h5.5v5.5H3zM11.5 3H17v5.5h-5.5zM3 11.5h5.5V17H3zM11.5 11.5H17V17h-5.5z",
    load: () => import("../pages/shards.js"),
  },
  {
    page: "events",
    title: "Events",
    section: "Cluster",
    needs: "monitor",
    icon: "M3 5h.5M7 5h10M3 10h.5M7 10h10M3 15h.5M7 15h10",
    load: () => import("../pages/events.js"),
  },
  {
    page: "data",
    title: "Namespaces",
    section: "Data",
    needs: "list",
    icon: "M3.5 5c0-3.3 13-3.3 13 0s-13 3.3-13 0v10c0 3.3 13 3.3 13 0V5M3.5 10c0 3.3 13 3.3 13 0",
    load: () => import("../pages/data.js"),
  },
  {
    page: "hot-keys",
    title: "Hot keys",
    section: "Data",
    needs: "readAll",
    icon: "M11 2 4 11.5h5.5L9 18l7-9.5h-5.5z",
    load: () => import("../pages/hot-keys.js"),
  },
  {
    page: "slow-log",
    title: "Slow log",
    section: "Data",
    needs: "list",
    icon: "M10 2.5a7.5 7.5 0 1 0 .01 0zM10 6v4l3 2",
    load: () => import("../pages/slow-log.js"),
  },
  {
    page: "rebalance",
    title: "Rebalance",
    section: "Operations",
    needs: "administer",
    icon: "M3 6.5h13m-3-3 3 3-3 3M17 13.5H4m3-3-3 3 3 3",
    load: () => import("../pages/rebalance.js"),
  },
  {
    page: "backups",
    title: "Backups",
    section: "Operations",
    needs: "monitor",
    icon: "M2.5 4h15v4h-15zM4 8v8.5h12V8M8 11.5h4",
    load: () => import("../pages/backups.js"),
  },
  {
    page: "tokens",
    title: "Tokens",
    section: "Operations",
    needs: "administer",
    icon: "M9.5 10.5a4 4 0 1 0 .01.01zL17 3m-2.5 2.5L17 8",
    load: () => import("../pages/tokens.js"),
  },
];
