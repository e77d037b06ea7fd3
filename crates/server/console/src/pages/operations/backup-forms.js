/** @file The forms that start and cancel backup jobs, and that set the schedule. */

import { request } from "../../api/client.js";
import { h } from "../../lib/dom.js";
import { duration } from "../../lib/format.js";
import { field, numberIn, numberInput, select, textInput } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";

/** @import { BackupRow, BackupStatus, RecoveryWindow } from "../../api/types.js" */

const TARGET_HINT =
  "s3://, gs://, az://, or file:// for a folder that all nodes share. The nodes supply the credentials.";
const KIND_HINT = "A cluster has one schedule, so backups at long intervals end its points.";

/**
 * @param {string} lastUrl
 * @param {() => void} onDone
 */
export function startBackup(lastUrl, onDone) {
  const url = textInput({ required: true, value: lastUrl });
  const kind = select([
    ["", "Incremental: upload only the changes"],
    ["full", "Full: upload everything"],
  ]);
  openDialog({
    title: "Back up now",
    content: [field("Target", url, TARGET_HINT), field("Kind", kind)],
    action: "Start the backup",
    submit: () =>
      startJob("v1/backups", { url: url.value.trim(), full: kind.value === "full" }, onDone),
  });
}

/**
 * @param {string} url
 * @param {BackupRow} backup
 * @param {() => void} onDone
 */
export function verify(url, { id }, onDone) {
  openDialog({
    title: "Verify this backup?",
    content: h("p", {}, `The nodes download all of ${id} and check it. Nothing is changed.`),
    action: "Verify",
    submit: () => startJob("v1/backups/verify", { url, id }, onDone),
  });
}

/**
 * Restores one namespace beside the existing data, which cannot destroy anything.
 *
 * @param {string} url
 * @param {BackupRow} backup
 * @param {() => void} onDone
 */
export function restore(url, { id, namespaces }, onDone) {
  const namespace = select(namespaces.map(({ name }) => [name, name]));
  openRestore(namespace, [], () => ({ url, id }), onDone);
}

/**
 * Like {@link restore}, from the last recovery point before a time.
 *
 * @param {string} url
 * @param {RecoveryWindow} window
 * @param {() => void} onDone
 */
export function restoreToTime(url, { to }, onDone) {
  const time = textInput({ required: true, value: new Date(to).toISOString() });
  const hint = "A date and time with its zone, or a duration ago such as 10m.";
  openRestore(
    textInput({ required: true, value: "default" }),
    [field("Time", time, hint)],
    () => ({ url, to: time.value.trim() }),
    onDone,
  );
}

/**
 * @param {HTMLInputElement | HTMLSelectElement} namespace
 * @param {HTMLElement[]} fields Further fields, which select the source.
 * @param {() => object} source Returns the fields of the request that select the source.
 * @param {() => void} onDone
 */
function openRestore(namespace, fields, source, onDone) {
  const newName = textInput({ required: true });
  const suggestName = () => (newName.value = `${namespace.value}-restored`);
  namespace.onchange = suggestName;
  suggestName();
  const limits = [
    "This never overwrites data. To replace a namespace or restore the whole cluster, use ",
    h("code", {}, "ringwood restore"),
    ".",
  ];
  openDialog({
    title: "Restore a namespace",
    content: [
      h("p", {}, limits),
      ...fields,
      field("Namespace in the backup", namespace),
      field("Restore it as", newName),
    ],
    action: "Start the restore",
    submit: () =>
      startJob(
        "v1/backups/restore",
        { ...source(), namespace: namespace.value.trim(), new_name: newName.value.trim() },
        onDone,
      ),
  });
}

/** @param {() => void} onDone */
export function cancelJob(onDone) {
  openDialog({
    title: "Cancel the running job?",
    content: h(
      "p",
      {},
      "A cancelled backup cannot be restored. A cancelled restore can be resumed or started again.",
    ),
    action: "Cancel the job",
    dismissal: "Let it run",
    isDestructive: true,
    submit: () => request("POST", "v1/backups/cancel").then(onDone),
  });
}

/**
 * Returns the period of a schedule in seconds.
 *
 * @param {NonNullable<BackupStatus["schedule"]>} schedule
 */
export function periodOf({ every, every_ms: millis }) {
  return millis ? millis / 1000 : every;
}

/**
 * @param {BackupStatus["schedule"]} schedule
 * @param {string | undefined} lastUrl
 * @param {() => void} onDone
 */
export function setSchedule(schedule, lastUrl, onDone) {
  const url = textInput({ required: true, value: schedule?.url ?? lastUrl });
  const points = schedule?.keep_for ? schedule : undefined;
  const backups = points ? undefined : schedule;
  const kind = select(
    [
      ["points", "Recovery points: restore to any moment"],
      ["backups", "Backups at long intervals"],
    ],
    backups ? "backups" : "points",
  );
  const fraction = { required: true, min: 0.001, step: "any" };
  const seconds = numberInput(points ? periodOf(points) : 10, fraction);
  const days = numberInput(points?.keep_for ? points.keep_for / 86400 : 7, fraction);
  const hours = numberInput(backups ? backups.every / 3600 : 24, fraction);
  const keep = numberInput(backups?.keep, { placeholder: "All" });
  const ofPoints = [
    field("Seconds between points", seconds, "A first backup starts at once."),
    field("Days to keep", days, "Older points are deleted."),
  ];
  const ofBackups = [
    field("Hours between backups", hours, "The first starts at once."),
    field("Backups to keep", keep, "Older backups are deleted."),
  ];
  const limits = h("div", { class: "columns" });
  const showLimits = () =>
    limits.replaceChildren(...(kind.value === "points" ? ofPoints : ofBackups));
  kind.onchange = showLimits;
  showLimits();
  openDialog({
    title: "Backup schedule",
    content: [field("Target", url, TARGET_HINT), field("Kind", kind, KIND_HINT), limits],
    action: "Save the schedule",
    async submit() {
      const target = url.value.trim();
      const takesPoints = kind.value === "points";
      const kept = takesPoints ? numberIn(days, 86400) : numberIn(keep);
      const body = {
        url: target,
        rate: schedule?.rate,
        ...(takesPoints
          ? { every_ms: numberIn(seconds, 1000), keep_for: kept }
          : { every: numberIn(hours, 3600), keep: kept }),
      };
      const save = () => request("PUT", "v1/backups/schedule", { body }).then(onDone);
      const before = takesPoints ? schedule?.keep_for : schedule?.keep;
      const keptSoFar = (target === schedule?.url && before) || Infinity;
      if (kept === undefined || kept >= keptSoFar) return save();
      const doomed = takesPoints
        ? `recovery points in ${target} that are older than ${duration(kept)}`
        : `backups in ${target}, except the latest ${kept}`;
      setTimeout(() => confirmPruning(doomed, save));
    },
  });
}

/**
 * @param {string} doomed Describes the backups or the points that are deleted.
 * @param {() => Promise<void>} save
 */
function confirmPruning(doomed, save) {
  openDialog({
    title: "Delete older backups?",
    content: h(
      "p",
      {},
      `The schedule deletes this cluster's ${doomed}. That includes the existing ones.`,
    ),
    action: "Save and delete",
    isDestructive: true,
    submit: save,
  });
}

/** @param {() => void} onDone */
export function removeSchedule(onDone) {
  openDialog({
    title: "Remove the schedule?",
    content: h(
      "p",
      {},
      "The cluster takes no further backups by itself. The existing backups stay.",
    ),
    action: "Remove the schedule",
    isDestructive: true,
    submit: () => request("DELETE", "v1/backups/schedule").then(onDone),
  });
}

/**
 * @param {string} path
 * @param {object} body
 * @param {() => void} onDone
 */
async function startJob(path, body, onDone) {
  const { number } = await request("POST", path, { body });
  toast(`Job ${number} has started`);
  onDone();
}
