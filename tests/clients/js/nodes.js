// Starts nodes of Ringlite for tests. The binary is $RINGLITE.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** How long anything may take that a test waits for, in milliseconds. */
const PATIENCE = 60_000;

/** A leader on a machine with more work than cores is silent for a while now and then. */
const STEADY = ["--election-timeout", "5s"];

/**
 * Asks until the answer is something, and returns that.
 * @template T
 * @param {string} what
 * @param {() => Promise<T>} ask
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, ask) {
  const end = Date.now() + PATIENCE;
  let trouble;
  while (Date.now() < end) {
    try {
      const answer = await ask();
      if (answer) return answer;
    } catch (error) {
      trouble = error; // nodes that start or elect give all sorts of them
    }
    await sleep(20);
  }
  throw new Error(`waited for ${PATIENCE} ms until ${what}`, { cause: trouble });
}

/**
 * An address that nobody listens at, below the ports that outgoing connections get.
 * @returns {Promise<string>}
 */
async function freeAddress() {
  for (;;) {
    const port = 7_000 + Math.floor(Math.random() * 2_000);
    const server = createServer();
    try {
      server.listen(port, "127.0.0.1");
      await once(server, "listening");
      return `127.0.0.1:${port}`;
    } catch {
      continue; // somebody listens there
    } finally {
      server.close();
    }
  }
}

/** Three nodes that all vote. */
export class Cluster {
  #directory = mkdtempSync(join(tmpdir(), "ringlite-clients-"));
  /** @type {Map<string, import("node:child_process").ChildProcess>} */
  #processes = new Map();

  /** Where clients reach the nodes. */
  get hosts() {
    return [...this.#processes.keys()];
  }

  static async start() {
    const cluster = new Cluster();
    for (let number = 0; number < 3; number++) await cluster.#add(number);
    try {
      await until("all nodes vote", async () => {
        const answer = await fetch(`${cluster.hosts[0]}/nodes`);
        const nodes = Object.values(await answer.json());
        return nodes.filter((node) => node.voter && node.reachable).length === 3;
      });
    } catch (error) {
      for (let number = 0; number < 3; number++) {
        console.log(readFileSync(cluster.#log(number), "utf8").slice(-4000));
      }
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  /** @param {number} number */
  #log(number) {
    return join(this.#directory, `${number}.log`);
  }

  /** @param {number} number */
  async #add(number) {
    const address = await freeAddress();
    const directory = join(this.#directory, String(number));
    const command = ["serve", directory, "--listen", address, ...STEADY];
    if (number) command.push("--join", this.hosts[0].replace("http://", ""));
    const log = openSync(this.#log(number), "a");
    // If the tests are killed, so is the node.
    const dying = ["--pdeathsig", "KILL", process.env.RINGLITE ?? "ringlite"];
    const node = spawn("setpriv", [...dying, ...command], { stdio: ["ignore", log, log] });
    closeSync(log);
    this.#processes.set(`http://${address}`, node);
  }

  /** The host that leads. */
  async leader() {
    const answer = await fetch(`${this.hosts[0]}/leader`);
    return /** @type {string} */ ((await answer.json()).api_addr);
  }

  /** @param {string} host */
  async kill(host) {
    const node = this.#processes.get(host);
    if (!node || node.exitCode !== null || node.signalCode !== null) return;
    node.kill("SIGKILL");
    await once(node, "exit");
  }

  async close() {
    for (const host of this.hosts) await this.kill(host);
    rmSync(this.#directory, { recursive: true });
  }
}
