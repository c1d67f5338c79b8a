// Starts nodes of Ringlite for tests. The binary is $RINGLITE.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** How long anything may take that a test waits for, in milliseconds. */
export const PATIENCE = 60_000;

const RINGLITE = process.env.RINGLITE ?? "ringlite";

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
 * Returns a listening server, or nothing if the address is in use.
 * @param {import("node:net").ListenOptions} address
 */
async function tryListen(address) {
  const server = createServer().listen(address).unref();
  return once(server, "listening").then(
    () => server,
    () => undefined,
  );
}

/**
 * Returns an unused address below the ephemeral ports. A node binds it only later, and releases it
 * when it is killed, so an abstract socket reserves it until this process exits.
 * @returns {Promise<string>}
 */
async function freeAddress() {
  for (;;) {
    const port = 7_000 + Math.floor(Math.random() * 2_000);
    if (!(await tryListen({ path: `\0ringlite-test-port-${port}` }))) continue;
    const probe = await tryListen({ port, host: "127.0.0.1" });
    if (!probe) continue;
    await once(probe.close(), "close");
    return `127.0.0.1:${port}`;
  }
}

/** @param {string} host */
function addressOf(host) {
  return new URL(host).host;
}

/** Three nodes that all vote. */
export class Cluster {
  #directory = mkdtempSync(join(tmpdir(), "ringlite-clients-"));
  /** @type {Map<string, import("node:child_process").ChildProcess>} */
  #processes = new Map();
  #hasTls = false;
  /** @type {string[]} */
  #options = [];

  /** Where clients reach the nodes. */
  get hosts() {
    return [...this.#processes.keys()];
  }

  /** The file with the certificate of the CA, in a cluster with TLS. */
  get authority() {
    return join(this.#directory, "ca.pem");
  }

  /** @param {{tls?: boolean, options?: string[]}} settings The options are those of `serve`. */
  static async start({ tls = false, options = [] } = {}) {
    const cluster = new Cluster();
    cluster.#hasTls = tls;
    cluster.#options = options;
    if (tls) {
      const names = ["--host", "127.0.0.1", "--client", "root"];
      execFileSync(RINGLITE, ["certificates", cluster.#directory, ...names]);
    }
    for (let number = 0; number < 3; number++) {
      cluster.#spawn(number, `${tls ? "https" : "http"}://${await freeAddress()}`);
    }
    try {
      await until("all nodes vote", async () => {
        const nodes = Object.values(await cluster.#get("/nodes"));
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

  /**
   * The options that present the certificate with this name.
   * @param {string} name
   */
  #tlsOptions(name) {
    if (!this.#hasTls) return [];
    const own = join(this.#directory, name);
    return ["--tls-ca", this.authority, "--tls-cert", `${own}.pem`, "--tls-key", `${own}.key`];
  }

  /**
   * @param {number} number
   * @param {string} host
   */
  #spawn(number, host) {
    const directory = join(this.#directory, String(number));
    const command = ["serve", directory, "--listen", addressOf(host), ...STEADY];
    command.push(...this.#tlsOptions("127.0.0.1"), ...this.#options);
    if (number) command.push("--join", addressOf(this.hosts[0]));
    const log = openSync(this.#log(number), "a");
    // If the tests are killed, so is the node.
    const dying = ["--pdeathsig", "KILL", RINGLITE];
    const node = spawn("setpriv", [...dying, ...command], { stdio: ["ignore", log, log] });
    closeSync(log);
    this.#processes.set(host, node);
  }

  /**
   * @param {string} path
   * @returns {Promise<any>}
   */
  async #get(path, host = this.hosts[0]) {
    const request = this.#hasTls
      ? https.get(host + path, { ca: readFileSync(this.authority) })
      : http.get(host + path);
    const [response] = await once(request, "response");
    return json(response);
  }

  /**
   * Runs a subcommand on the cluster, with TLS as the client `root`, and returns its output.
   * @param {string[]} subcommand
   * @param {string[]} rest What follows the addresses.
   */
  command(subcommand, ...rest) {
    const addresses = this.hosts.map(addressOf).join();
    const all = [...subcommand, addresses, ...rest, ...this.#tlsOptions("client-root")];
    return execFileSync(RINGLITE, all, { encoding: "utf8", stdio: "pipe", timeout: PATIENCE });
  }

  /** The host that leads, as the host `asked` knows it. */
  async leader(asked = this.hosts[0]) {
    const known = async () => (await this.#get("/leader", asked)).api_addr;
    return /** @type {string} */ (await until("a leader is known", known));
  }

  /** A host that does not lead. */
  async follower() {
    const leader = await this.leader();
    return this.hosts.filter((host) => host !== leader)[0];
  }

  /**
   * Starts a node that was killed, and waits until it is ready.
   * @param {string} host
   */
  async restart(host) {
    this.#spawn(this.hosts.indexOf(host), host);
    await until("the node is ready", async () => (await fetch(`${host}/readyz`)).ok);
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
