/** @file The backup page: the schedule, the recent jobs, and the contents of a target. */

import { get } from "../api/client.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, date, duration, sentence, words } from "../lib/format.js";
import { button, textInput } from "../ui/controls.js";
import { badge, card, facts, meter, pageHeader, stateBadge, table } from "../ui/layout.js";
import { emptyState, errorState, live, loadingState } from "../ui/states.js";
import * as forms from "./operations/backup-forms.js";

/** @import { BackupRow, BackupStatus, JobReply, RecoveryWindow } from "../api/types.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ session, signal }) {
  const isAdmin = session.can("administer");
  const overview = h("div", { class: "stack" });
  const target = isAdmin ? targetCard(signal, () => page.refresh()) : undefined;
  let url = "";
  let listed = "";

  async function update() {
    const status = await get("v1/backups/status", { signal });
    const onChange = isAdmin ? page.refresh : undefined;
    patch(overview, scheduleCard(status, onChange), jobsCard(status.jobs, onChange));
    url = status.last_backup?.url ?? status.schedule?.url ?? "";
    const finished = status.jobs.find(({ state }) => state !== "running")?.number;
    // The first point opens a window, although no job ends.
    const contents = `${finished} ${Boolean(status.points?.written)}`;
    if (contents !== listed) target?.reload(url);
    listed = contents;
  }

  const page = live(signal, update, overview, target?.element);
  const start =
    isAdmin &&
    button("Back up now", () => forms.startBackup(url, page.refresh), { style: "primary" });
  return [
    pageHeader(
      "Backups",
      "Copies of all namespaces, in object storage or on a shared disk.",
      start,
    ),
    page.element,
  ];
}

/**
 * @param {BackupStatus} status
 * @param {(() => void) | undefined} onChange Missing if the user may change nothing.
 */
function scheduleCard(status, onChange) {
  const { schedule, last_backup: last, overdue, points, lost_history: lost } = status;
  const actions = onChange && [
    button(
      schedule ? "Change the schedule" : "Set a schedule",
      () => forms.setSchedule(schedule, last?.url, onChange),
      { style: "small" },
    ),
    schedule &&
      button("Remove", () => forms.removeSchedule(onChange), {
        style: "small danger",
        label: "Remove the schedule",
      }),
  ];
  return card(
    { title: ["Status ", overdue && badge("Overdue", "warning")], actions },
    facts([
      ["Latest backup", last ? `${duration(last.age_seconds)} ago` : "None"],
      ["Lost history", lost && `Backup ${lost.backup} is gone. Saving the schedule accepts this.`],
      ["Newest recovery point", points && newestPoint(points)],
      ["Schedule", schedule ? `Every ${duration(forms.periodOf(schedule))}` : "None"],
      ["Next backup", schedule && !points && date(schedule.next_at)],
      ["Keeps", schedule && retention(schedule)],
      ["Target", schedule?.url ?? last?.url],
    ]),
  );
}

/** @param {NonNullable<BackupStatus["points"]>} points */
function newestPoint({ age_seconds: age, problem }) {
  const text = typeof age === "number" ? `${duration(age)} ago` : "None yet";
  return problem ? `${text}. Retrying: ${problem}` : text;
}

/** @param {NonNullable<BackupStatus["schedule"]>} schedule */
function retention({ keep, keep_for: age }) {
  if (age) return `Recovery points for ${duration(age)}`;
  return keep === null ? "All" : `The latest ${keep}`;
}

/**
 * @param {JobReply[]} jobs
 * @param {(() => void) | undefined} onChange
 */
function jobsCard(jobs, onChange) {
  const actions =
    onChange &&
    jobs[0]?.state === "running" &&
    button("Cancel the job", () => forms.cancelJob(onChange), { style: "small danger" });
  const rows = table(
    "Recent jobs",
    [
      { title: "Job", cell: ({ kind, number }) => h("strong", {}, `${words(kind)} ${number}`) },
      { title: "State", cell: ({ state }) => stateBadge(state) },
      { title: "Started", cell: ({ started_at }) => date(started_at) },
      { title: "Result", kind: "wrap", cell: jobResult },
    ],
    jobs,
  );
  return card(
    { title: "Recent jobs", actions },
    jobs.length > 0
      ? rows
      : emptyState(
          "No jobs yet",
          "Replication does not protect against a mistaken delete. Take a backup, and set a schedule.",
        ),
  );
}

/** @param {JobReply} job */
function jobResult({
  state,
  phase,
  partitions,
  partitions_done: done,
  keys,
  bytes: size,
  problem,
  error,
  scan_reason: reason,
  expired_keys: expired,
}) {
  if (error) return sentence(error);
  const scan = reason ? `; had to scan: ${reason}` : "";
  const omitted = expired ? `; left out ${count(expired)} expired keys` : "";
  if (state !== "running") return `${count(keys)} keys, ${bytes(size)}${scan}${omitted}`;
  return [
    meter(done / partitions, `${words(phase)}: ${count(done)} of ${count(partitions)} partitions`),
    problem && `Retrying: ${problem}`,
  ];
}

/**
 * Lists the backups in a target. A listing reads from the object store, so it is not polled.
 *
 * @param {AbortSignal} signal
 * @param {() => void} onJobStarted
 */
function targetCard(signal, onJobStarted) {
  const input = textInput({
    required: true,
    placeholder: "s3://bucket/path",
    "aria-label": "Target to list",
  });
  const list = h(
    "div",
    {},
    emptyState(
      "No target chosen",
      "Enter the address of a target to list, verify or restore its backups.",
    ),
  );

  async function load() {
    const url = input.value.trim();
    patch(list, loadingState());
    try {
      const options = { query: { url }, signal, isSlow: true };
      const { backups, windows = [] } = await get("v1/backups", options);
      const none = emptyState("This target has no backups", "Check the address, or take a backup.");
      patch(
        list,
        windows.length > 0 && windowTable(url, windows, onJobStarted),
        backups.length > 0 ? backupTable(url, backups, onJobStarted) : windows.length === 0 && none,
      );
    } catch (error) {
      patch(list, errorState(error, load));
    }
  }

  /** @param {string} defaultUrl */
  function reload(defaultUrl) {
    input.value ||= defaultUrl;
    if (input.value) load();
  }

  /** @param {SubmitEvent} event */
  const onsubmit = (event) => (event.preventDefault(), load());
  const form = h(
    "form",
    { class: "inline-form", onsubmit },
    input,
    h("button", { class: "button" }, "List"),
  );
  return { element: card({ title: "Stored backups" }, form, list), reload };
}

/**
 * Shows the periods that recovery points cover, with the gaps between them, latest first.
 *
 * @param {string} url
 * @param {RecoveryWindow[]} windows
 * @param {() => void} onJobStarted
 */
function windowTable(url, windows, onJobStarted) {
  const rows = windows.flatMap((window, index) => {
    const end = windows.slice(0, index).findLast(({ cluster }) => cluster === window.cluster)?.to;
    const gap = { ...window, from: end ?? window.from, to: window.from, isGap: true };
    return [...(gap.from < gap.to ? [gap] : []), { ...window, isGap: false }];
  });
  /** @param {number} time */
  const exact = (time) => new Date(time).toLocaleString();
  return table(
    "Recovery windows",
    [
      { title: "Recovery", cell: ({ isGap }) => (isGap ? badge("Gap", "warning") : "Window") },
      { title: "From", cell: ({ from }) => exact(from) },
      { title: "To", cell: ({ to }) => exact(to) },
      { title: "Length", kind: "number", cell: ({ from, to }) => duration((to - from) / 1000) },
      {
        title: "Actions",
        kind: "actions",
        cell: (row) =>
          !row.isGap &&
          button("Go back", () => forms.restoreToTime(url, row, onJobStarted), {
            style: "small",
            label: `Go back to a time up to ${exact(row.to)}`,
          }),
      },
    ],
    rows.toReversed(),
  );
}

/**
 * @param {string} url
 * @param {BackupRow[]} backups
 * @param {() => void} onJobStarted
 */
function backupTable(url, backups, onJobStarted) {
  /** @param {BackupRow} backup */
  const actions = (backup) => [
    button("Verify", () => forms.verify(url, backup, onJobStarted), {
      style: "small",
      label: `Verify ${backup.id}`,
    }),
    button("Restore", () => forms.restore(url, backup, onJobStarted), {
      style: "small",
      label: `Restore ${backup.id}`,
    }),
  ];
  return table(
    "Stored backups",
    [
      {
        title: "Backup",
        cell: ({ id, key_id }) => [
          h("span", { class: "key" }, id),
          " ",
          key_id && h("span", { title: `Backup key ${key_id}` }, badge("Encrypted")),
        ],
      },
      {
        title: "State",
        kind: "wrap",
        cell: ({ state, problem }) => [stateBadge(state), problem && h("p", {}, sentence(problem))],
      },
      {
        title: "Taken",
        cell: ({ started_at }) => typeof started_at === "number" && date(started_at),
      },
      {
        title: "Keys",
        kind: "number",
        cell: ({ namespaces }) => count(namespaces.reduce((sum, { keys }) => sum + keys, 0)),
      },
      { title: "Size", kind: "number", cell: ({ stored_bytes }) => bytes(stored_bytes) },
      {
        title: "Actions",
        kind: "actions",
        cell: (backup) => backup.state === "complete" && actions(backup),
      },
    ],
    backups.toReversed(),
  );
}
