/** @file The form that moves the home of a strong namespace to another region. */

import { request } from "../../api/client.js";
import { namespacePath } from "../../api/keys.js";
import { h, replace } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { field, select, textInput } from "../../ui/controls.js";
import { openDialog, toast, typedConfirmation } from "../../ui/dialog.js";

/**
 * @param {HTMLInputElement} input
 * @param {string} hint
 */
export const homeField = (input, hint) =>
  field("Home", input, `The region whose replicas vote, or all. ${hint}`);

/**
 * @param {string} name
 * @param {string} current
 * @param {() => void} onDone
 */
export function moveHome(name, current, onDone) {
  const region = textInput({ required: true });
  const method = select([
    ["planned", "Planned switchover: loses nothing"],
    ["emergency", "Emergency failover: the old home is lost"],
  ]);
  const warning = h("div", {});
  method.onchange = () =>
    replace(
      warning,
      method.value === "emergency" && [
        h("p", {}, "Stop the nodes of the old home first. Acknowledged writes may be lost."),
        typedConfirmation(name),
      ],
    );
  openDialog({
    title: `Move the home of ${name}`,
    content: [homeField(region, `It is ${current} now.`), field("Method", method), warning],
    action: "Move home",
    async submit() {
      const body = { region: region.value.trim(), accept_loss: method.value === "emergency" };
      const reply = await request("POST", `${namespacePath(name)}/home`, { body });
      const forced = reply.forced_shards.length;
      const loss = forced > 0 ? `; ${plural(forced, "shard")} may lack acknowledged writes` : "";
      toast(`The home of ${name} is now ${body.region}${loss}`);
      onDone();
    },
  });
}
