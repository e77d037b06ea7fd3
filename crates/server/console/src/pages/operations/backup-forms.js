/** @file The forms that start and cancel backup jobs, and that set the schedule. */

import { request } from "../../api/client.js";
import { h } from "../../lib/dom.js";
import { field, numberIn, numberInput, select, textInput } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";

/** @import { BackupRow, BackupStatus } from "../../api/types.js" */

const TARGET_HINT =
  "s3://, gs://, az://, or file:// for a folder that all nodes share. The nodes supply the credentials.";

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
      field("Namespace in the backup", namespace),
      field("Restore it as", newName),
    ],
    action: "Start the restore",
    submit: () =>
      startJob(
        "v1/backups/restore",
        { url, id, namespace: namespace.value, new_name: newName.value.trim() },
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
 * @param {BackupStatus["schedule"]} schedule
 * @param {string | undefined} lastUrl
 * @param {() => void} onDone
 */
export function setSchedule(schedule, lastUrl, onDone) {
  const url = textInput({ required: true, value: schedule?.url ?? lastUrl });
  const hours = numberInput(schedule ? schedule.every / 3600 : 24, {
    required: true,
    min: 0.001,
    step: "any",
  });
  const keep = numberInput(schedule?.keep, { placeholder: "All" });
  const limits = [
    field("Hours between backups", hours, "The first starts at once."),
    field("Backups to keep", keep, "Older backups are deleted."),
  ];
  openDialog({
    title: "Backup schedule",
    content: [field("Target", url, TARGET_HINT), h("div", { class: "columns" }, limits)],
    action: "Save the schedule",
    async submit() {
      const body = {
        url: url.value.trim(),
        every: numberIn(hours, 3600),
        keep: numberIn(keep),
        rate: schedule?.rate,
      };
      const save = () => request("PUT", "v1/backups/schedule", { body }).then(onDone);
      const keptSoFar = (body.url === schedule?.url && schedule.keep) || Infinity;
      const { keep: kept = Infinity } = body;
      if (kept < keptSoFar) setTimeout(() => confirmPruning(body.url, kept, save));
      else await save();
    },
  });
}

/**
 * @param {string} url
 * @param {number} kept
 * @param {() => Promise<void>} save
 */
function confirmPruning(url, kept, save) {
  openDialog({
    title: "Delete older backups?",
    content: h(
      "p",
      {},
      `After each backup, the schedule deletes this cluster's backups in ${url}, except the latest ${kept}. That includes the existing ones.`,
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
