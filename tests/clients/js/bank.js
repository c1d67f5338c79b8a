// Moves money between accounts through a follower while the leader is killed, with any library.
// FAILOVERS is the number of leaders to kill.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { createClient } from "@libsql/client";

import { PATIENCE, until } from "./nodes.js";

const ACCOUNTS = 5;
const OPENING_BALANCE = 1_000_000;
const WORKERS = 4;
const FAILOVERS = Number(process.env.FAILOVERS ?? 1);
/** The number of acknowledged transfers before and after each failover. */
const TRANSFERS_PER_PHASE = 12;

// The id of a transfer is no key, so that a second execution would leave a second row.
const SCHEMA = `
  CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
  CREATE TABLE transfers (id TEXT, source INTEGER, target INTEGER, amount INTEGER);
  INSERT INTO accounts VALUES
    ${Array.from({ length: ACCOUNTS }, (_, id) => `(${id}, ${OPENING_BALANCE})`)};`;

/** Errors after which the guides promise that nothing was committed. */
const ROLLED_BACK = /\b(SQLITE_BUSY|STREAM_EXPIRED|NOT_LEADER)\b/;
const UNKNOWN = /\bOUTCOME_UNKNOWN\b/;

/** @typedef {{ id: string, source: number, target: number, amount: number }} Transfer */

/**
 * The operations of one open transaction.
 * @typedef {object} Books
 * @property {(account: number) => Promise<number>} balance
 * @property {(account: number, balance: number) => Promise<unknown>} setBalance
 * @property {(transfer: Transfer) => Promise<unknown>} record
 */

/**
 * One worker's connection.
 * @typedef {object} Teller
 * @property {(work: (books: Books) => Promise<void>) => Promise<unknown>} transaction
 * @property {() => unknown} close
 */

/**
 * The messages of an error and its causes.
 * @param {unknown} error
 * @returns {string}
 */
export function explain(error) {
  if (!(error instanceof Error)) return String(error);
  return error.cause ? `${error.message}: ${explain(error.cause)}` : error.message;
}

/**
 * Computes the balances in the client, so that a lost update changes the sum.
 * @param {Books} books
 * @param {Transfer} transfer
 */
async function move(books, transfer) {
  const source = await books.balance(transfer.source);
  const target = await books.balance(transfer.target);
  await books.setBalance(transfer.source, source - transfer.amount);
  await books.record(transfer);
  await books.setBalance(transfer.target, target + transfer.amount);
}

/** @param {string} id */
function randomTransfer(id) {
  const below = (/** @type {number} */ limit) => Math.floor(Math.random() * limit);
  const source = below(ACCOUNTS);
  const target = (source + 1 + below(ACCOUNTS - 1)) % ACCOUNTS;
  return { id, source, target, amount: 1 + below(100) };
}

/**
 * Checks the balances against the recorded transfers, and those against the reported outcomes.
 * @param {import("@libsql/client").Client} auditor
 * @param {Map<string, string>} outcomes "ok" or the error, by the id of the transfer.
 * @returns The kind of each outcome.
 */
async function audit(auditor, outcomes) {
  const queries = ["SELECT balance FROM accounts ORDER BY id", "SELECT * FROM transfers"];
  const [accounts, transfers] = await auditor.batch(queries, "read");
  const expected = Array(ACCOUNTS).fill(OPENING_BALANCE);
  const applied = new Set();
  for (const { id, source, target, amount } of transfers.rows) {
    assert.ok(!applied.has(id), `${id} was applied twice`);
    applied.add(id);
    expected[Number(source)] -= Number(amount);
    expected[Number(target)] += Number(amount);
  }
  const balances = accounts.rows.map((row) => row.balance);
  assert.deepEqual(balances, expected);
  for (const [id, outcome] of outcomes) {
    if (outcome === "ok") assert.ok(applied.has(id), `${id} was acknowledged and is lost`);
    else if (ROLLED_BACK.test(outcome)) assert.ok(!applied.has(id), `${id} applied: ${outcome}`);
    else assert.match(outcome, UNKNOWN);
  }
  return Array.from(outcomes, ([id, outcome]) => {
    if (outcome === "ok") return outcome;
    return ROLLED_BACK.exec(outcome)?.[0] ?? `unknown, ${applied.has(id) ? "" : "not "}applied`;
  });
}

/**
 * Runs the workers on the follower `host` until they have survived the death of the leader.
 * @param {import("./nodes.js").Cluster} cluster
 * @param {string} host
 * @param {string} database
 * @param {(url: string) => Teller} connect
 */
async function failOver(cluster, host, database, connect) {
  const url = `${host}/hrana/${database}/`;
  const auditor = createClient({ url });
  await auditor.executeMultiple(SCHEMA);
  /** @type {Map<string, string>} */
  const outcomes = new Map();
  const sums = new Set();
  const events = new EventEmitter();
  let acknowledged = 0;
  let isRunning = true;
  const workers = Array.from({ length: WORKERS }, async (_, worker) => {
    const teller = connect(url);
    for (let number = 0; isRunning; number++) {
      const transfer = randomTransfer(`${worker}-${number}`);
      try {
        await teller.transaction(async (books) => {
          await move(books, transfer);
          events.emit("committing");
        });
        outcomes.set(transfer.id, "ok");
        acknowledged++;
      } catch (error) {
        outcomes.set(transfer.id, explain(error));
      }
    }
    await teller.close();
  });
  const progress = () => {
    const goal = acknowledged + TRANSFERS_PER_PHASE;
    return until("transfers are acknowledged", async () => {
      sums.add((await auditor.execute("SELECT sum(balance) FROM accounts")).rows[0][0]);
      return acknowledged >= goal;
    });
  };
  const leader = await cluster.leader(host);
  try {
    await progress();
    // The leader dies at a random stage of a commit.
    await once(events, "committing", { signal: AbortSignal.timeout(PATIENCE) });
    await sleep(Math.random() * 5);
    await cluster.kill(leader);
    await progress();
  } finally {
    isRunning = false;
    await Promise.all(workers);
  }
  await cluster.restart(leader);
  assert.deepEqual([...sums], [ACCOUNTS * OPENING_BALANCE]);
  return audit(auditor, outcomes);
}

let databases = 0;

/**
 * @param {import("node:test").TestContext} context
 * @param {import("./nodes.js").Cluster} cluster
 * @param {(url: string) => Teller} connect
 */
export async function transferDuringFailovers(context, cluster, connect) {
  /** @type {Record<string, number>} */
  const counts = {};
  for (let round = 0; round < FAILOVERS; round++) {
    const host = await cluster.follower();
    for (const kind of await failOver(cluster, host, `bank-${databases++}`, connect)) {
      counts[kind] = (counts[kind] ?? 0) + 1;
    }
  }
  context.diagnostic(JSON.stringify(counts));
}
