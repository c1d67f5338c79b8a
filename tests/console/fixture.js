// The cluster and the browser that all tests share: three nodes with TLS, users, a webhook and a
// backup. A follower serves the console.

import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";

import { Cluster, until } from "../clients/js/nodes.js";
import { Tab, launch } from "./browser.js";

export const database = "shop.db";
export const HOOKED = "webhook.db";
export const PASSWORD = "pässword: 1";
export const MARKUP = `<img src=x onerror=alert(1)>"'&amp;`;
export const QUOTED = `"${MARKUP.replaceAll('"', '""')}"`;
/** A table of all positive integers. */
export const ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/** For downloads and the backup. */
export const directory = mkdtempSync(join(tmpdir(), "ringlite-console-"));
/** @type {Cluster} */
export let cluster;
/** @type {Tab} */
export let tab;
/** The URL of the node that serves the console. */
export let host = "";
/** @type {import("puppeteer-core").Browser} */
let browser;

/** The webhook's receiver rejects large requests, and fails all others while it is down. */
export const receiver = { isDown: false };
const receiverServer = http.createServer((request, response) => {
  const isLarge = Number(request.headers["content-length"]) > 1_000;
  response.statusCode = receiver.isDown ? 500 : isLarge ? 413 : 204;
  request.resume().on("end", () => response.end());
});

/** @type {import("node:child_process").ChildProcess[]} */
const children = [];
subscribe("child_process", (/** @type {any} */ message) => children.push(message.process));

/**
 * @param {string} url That of a node.
 * @param {NodeJS.Signals} signal
 */
export function signalNode(url, signal) {
  const listens = `--listen ${new URL(url).host} `;
  assert.ok(children.find((child) => child.spawnargs.join(" ").includes(listens))?.kill(signal));
}

/**
 * Starts a server on a free port, and returns its URL.
 * @param {http.Server} server
 */
export async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return `http://127.0.0.1:${port}`;
}

/**
 * Sends a request as another client than the browser.
 * @param {string} path
 * @param {string} method
 * @param {unknown} [body]
 * @returns {Promise<any>}
 */
export async function send(path, method, body) {
  const options = { ca: readFileSync(cluster.authority), auth: `admin:${PASSWORD}` };
  const request = https.request(host + path, { ...options, method });
  const [response] = await once(request.end(JSON.stringify(body)), "response");
  return json(response);
}

/** @type {(path: string, body?: unknown) => Promise<any>} */
export const post = (path, body) => send(path, "POST", body);

/**
 * Runs statements in a transaction, and returns the rows of the first.
 * @param {string} database
 * @param {(string | unknown[])[]} statements
 */
export async function executeIn(database, ...statements) {
  const { results } = await post(`/db/request?transaction&database=${database}`, statements);
  for (const { error } of results) assert.equal(error, undefined);
  return results[0].values;
}

/** @param {(string | unknown[])[]} statements */
export function execute(...statements) {
  return executeIn(database, ...statements);
}

export async function setUp() {
  const options = ["--webhook", `${await listen(receiverServer)}/`, "--webhook-database", HOOKED];
  options.push("--statement-timeout", "10min", "--idle-transaction-timeout", "10min");
  options.push("--backup-to", join(directory, "backup"), "--backup-interval", "2s");
  cluster = await Cluster.start({ tls: true, options });
  host = await cluster.follower();
  const password = ["--password-from", join(directory, "password")];
  writeFileSync(password[1], PASSWORD);
  cluster.command(["user", "add"], "root");
  cluster.command(["user", "add"], "admin", ...password, "--grant", "all");
  cluster.command(["user", "add"], "reader", ...password, "--grant", "read");
  cluster.command(["user", "add"], "designer", ...password, "--grant", "schema");
  cluster.command(["user", "grant"], "designer", "read", "--on", "design.db");
  await until("the follower knows the users", () => execute("SELECT 1"));
  await execute(
    "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT)",
    `INSERT INTO items ${ENDLESS} SELECT i, 'item ' || i FROM n LIMIT 120`,
    `CREATE TABLE ${QUOTED} (${QUOTED})`,
    [`INSERT INTO ${QUOTED} VALUES (?)`, MARKUP],
  );
  await executeIn(HOOKED, "CREATE TABLE t (a)", "PRAGMA capture_changes = t");
  browser = await launch(join(cluster.authority, "../127.0.0.1.pem"), directory);
  tab = await Tab.open(browser);
  await tab.page.goto(host);
  await tab.logIn("admin", PASSWORD);
  await tab.see(".verdict h2", "Healthy");
}

export async function tearDown() {
  await browser?.close();
  await cluster?.close();
  receiverServer.close();
  rmSync(directory, { recursive: true });
}
