// Runs example applications. tests/clients/run copies them here from docs/examples.

import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { PATIENCE } from "./nodes.js";

/**
 * Runs a script in its own directory, and returns its output.
 * @param {URL} script
 * @param {Record<string, string>} environment
 */
export async function runProgram(script, environment) {
  const env = { ...process.env, ...environment };
  const options = { cwd: new URL(".", script), env, timeout: PATIENCE };
  return (await promisify(execFile)(process.execPath, [fileURLToPath(script)], options)).stdout;
}
