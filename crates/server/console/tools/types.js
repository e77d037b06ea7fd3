/**
 * @file Generates src/api/types.d.ts from the OpenAPI document of a node.
 *
 * Usage: node tools/types.js [--check] RINGWOOD. With --check, it fails if the file is stale.
 */

import { readFileSync, writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { format } from "prettier";
import { Cluster } from "../test/support/cluster.js";

const FILE = new URL("../src/api/types.d.ts", import.meta.url);

/** The names of the schemas that the types written so far refer to. */
const referenced = new Set();

function typeOf(schema) {
  if (schema.$ref) {
    const name = schema.$ref.split("/").at(-1);
    referenced.add(name);
    return name;
  }
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
  if (schema.oneOf) return schema.oneOf.map(typeOf).join(" | ");
  if (schema.allOf) return schema.allOf.map((part) => `(${typeOf(part)})`).join(" & ");
  if (Array.isArray(schema.type)) {
    return schema.type.map((type) => typeOf({ ...schema, type })).join(" | ");
  }
  if (schema.type === "array") return `(${typeOf(schema.items)})[]`;
  if (schema.type === "object") return objectOf(schema);
  return schema.type === "integer" ? "number" : (schema.type ?? "unknown");
}

function objectOf({ properties, required = [], additionalProperties = {} }) {
  if (!properties) return `Record<string, ${typeOf(additionalProperties)}>`;
  const fields = Object.entries(properties).map(
    ([name, field]) => `"${name}"${required.includes(name) ? "" : "?"}: ${typeOf(field)};`,
  );
  return `{ ${fields.join(" ")} }`;
}

function render({ paths, components }) {
  const reports = [];
  for (const [path, methods] of Object.entries(paths)) {
    for (const [method, { responses }] of Object.entries(methods)) {
      const success = responses[200] ?? responses[201] ?? responses[202];
      const schema = success?.content?.["application/json"]?.schema;
      if (!schema || !path.startsWith("/v1/")) continue;
      const type = typeOf(schema);
      if (method === "get" && !path.includes("{")) reports.push(`"${path.slice(1)}": ${type};`);
    }
  }
  const types = [];
  // The loop also visits the names that it adds.
  for (const name of referenced) {
    types.push(`export type ${name} = ${typeOf(components.schemas[name])};`);
  }
  return [
    "/** @file The API's JSON responses. Generated from /openapi.json by tools/types.js; do not edit. */",
    "\n/** The response of each `GET` route with a fixed path. */",
    `export interface Reports { ${reports.join(" ")} }\n`,
    ...types.sort(),
  ].join("\n");
}

const options = { check: { type: "boolean" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
const cluster = new Cluster(positionals[0], 16);
await cluster.addNode("a");
const api = await cluster.call("GET", "openapi.json");
cluster.stop();

const text = await format(render(api), { parser: "typescript", printWidth: 100 });
if (!values.check) {
  writeFileSync(FILE, text);
} else if (readFileSync(FILE, "utf8") !== text) {
  console.error("types.d.ts is stale; run node crates/server/console/tools/types.js RINGWOOD");
  process.exitCode = 1;
}
