// Polls the cluster's status, and derives rates and mean latencies from consecutive polls.

import { RequestError, request, sleep } from "./api.js";

/**
 * @typedef {{stage: string, count: number, mean_us: number}} Stage
 * @typedef {{id: number, address: string}} Address
 * @typedef {{leader: Address | null, stages?: Stage[]}} Shard
 *
 * @typedef {object} Member
 * @property {number} id
 * @property {string} address
 * @property {string} role
 * @property {boolean} leader
 * @property {boolean} [read_replica]
 * @property {boolean} [reachable]
 * @property {number | null} matched_index
 * @property {number | null} lag
 * @property {{sent_bytes: number, bytes: number}} [snapshot]
 * @property {string} [impairment]
 *
 * @typedef {object} LongWork
 * @property {string} database
 * @property {string} what
 * @property {string} stage
 * @property {number | null} seconds
 * @property {number | null} written_bytes
 *
 * @typedef {object} Running
 * @property {number} id
 * @property {number} node
 * @property {string} database
 * @property {string | null} user
 * @property {string} sql
 * @property {boolean} idle
 * @property {number} seconds
 * @property {number | null} lock_seconds
 *
 * @typedef {object} Webhook
 * @property {string} destination
 * @property {boolean} delivers
 * @property {number} lag_batches
 * @property {number} lag_seconds
 * @property {string | null} error
 * @property {number} lost_changes
 * @property {string | null} last_loss
 *
 * @typedef {object} NodeStatus
 * @property {number} id
 * @property {number} term
 * @property {Member[]} members
 * @property {Shard[] | null} shards
 * @property {LongWork[]} [long_work]
 * @property {Running[]} [running_statements]
 * @property {{destination: string, age_seconds: number | null, error: string | null}} [backup]
 * @property {Webhook} [webhook]
 * @property {string[]} [warnings]
 * @property {string} [slow_io]
 * @property {number} [certificate_days_left]
 *
 * @typedef {object} Report The response of /console/status.
 * @property {Address} node
 * @property {string} version
 * @property {string} verdict
 * @property {{id: number, name: string, bytes: number}[]} databases
 * @property {NodeStatus & Shard} status
 *
 * @typedef {Map<string, {count: number, sum_us: number}>} Totals By stage.
 *
 * @typedef {object} Sample The interval between two polls.
 * @property {number} time Its end, in milliseconds since 1970.
 * @property {number} seconds
 * @property {Totals | null} totals Null if the counters of the polls are not comparable.
 * @property {number | null} newLeader
 */

export const POLL_INTERVAL_MS = 1_000;
export const POLL_TIMEOUT_MS = 10_000;
export const HISTORY_SECONDS = 900;
/** It contains password hashes and is managed with `ringlite user`, so the console omits it. */
const USER_DATABASE = "ringlite.users";

/**
 * The stages of all shards since the node started.
 * @param {Report["status"]} status
 */
export function totalsOf(status) {
  /** @type {Totals} */
  const totals = new Map();
  for (const shard of status.shards ?? [status]) {
    for (const { stage, count, mean_us } of shard.stages ?? []) {
      addTo(totals, stage, count, count * mean_us);
    }
  }
  return totals;
}

/**
 * @param {Totals} totals
 * @param {string} stage
 * @param {number} count
 * @param {number} sum_us
 */
function addTo(totals, stage, count, sum_us) {
  const old = totals.get(stage) ?? { count: 0, sum_us: 0 };
  totals.set(stage, { count: old.count + count, sum_us: old.sum_us + sum_us });
}

/** @param {Sample[]} samples */
export function sumOf(samples) {
  /** @type {Totals} */
  const sum = new Map();
  for (const { totals } of samples) {
    totals?.forEach(({ count, sum_us }, stage) => addTo(sum, stage, count, sum_us));
  }
  return sum;
}

/**
 * The mean time of a stage in microseconds, or null without commits.
 * @param {Totals | null} totals
 * @param {string} stage
 */
export function meanOf(totals, stage) {
  const total = totals?.get(stage);
  return total?.count ? Math.max(total.sum_us / total.count, 0) : null;
}

/**
 * Null if the counters belong to different nodes, or the node has restarted.
 * @param {Report["status"]} before
 * @param {Report["status"]} after
 */
function difference(before, after) {
  if (before.id !== after.id) return null;
  const totals = totalsOf(after);
  totalsOf(before).forEach(({ count, sum_us }, stage) => addTo(totals, stage, -count, -sum_us));
  return [...totals.values()].some(({ count }) => count < 0) ? null : totals;
}

/** Dispatches "change" after each poll. */
class Monitor extends EventTarget {
  /** @type {Report | null} */
  report = null;
  /** @type {unknown} Why the last poll has failed, or null. */
  error = null;
  /** @type {Sample[]} */
  samples = [];
  #reportedAt = 0;
  /** @type {number | undefined} */
  #leader;
  /** @type {Promise<void> | null} */
  #poll = null;

  /** Whether the node has rejected the credentials since the login. */
  get isLoggedOut() {
    return this.error instanceof RequestError && this.error.status === 401;
  }

  refresh() {
    this.#poll ??= this.#read().finally(() => (this.#poll = null));
    return this.#poll;
  }

  /**
   * Runs a task repeatedly while the page is visible, until the signal is aborted.
   * @param {() => Promise<unknown>} task
   * @param {AbortSignal} [signal]
   */
  async repeat(task, signal) {
    for (; !signal?.aborted && !this.isLoggedOut; await sleep(POLL_INTERVAL_MS, signal)) {
      if (!document.hidden) await task();
    }
  }

  async #read() {
    try {
      const signal = AbortSignal.timeout(POLL_TIMEOUT_MS);
      this.#record(await (await request("/console/status", { signal })).json());
      this.error = null;
    } catch (error) {
      this.error = error;
    }
    this.dispatchEvent(new Event("change"));
  }

  /** @param {Report} report */
  #record(report) {
    const [now, time, leader] = [performance.now(), Date.now(), report.status.leader?.id];
    if (this.report) {
      const seconds = (now - this.#reportedAt) / 1_000;
      const isContinuous = seconds * 1_000 < POLL_TIMEOUT_MS;
      const totals = isContinuous ? difference(this.report.status, report.status) : null;
      const newLeader = leader !== undefined && leader !== this.#leader ? leader : null;
      this.samples.push({ time, seconds, totals, newLeader });
      this.samples = this.samples.filter((sample) => time - sample.time < HISTORY_SECONDS * 1_000);
    }
    report.databases = report.databases.filter(({ name }) => name !== USER_DATABASE);
    this.report = report;
    this.#reportedAt = now;
    this.#leader = leader ?? this.#leader;
  }
}

export const monitor = new Monitor();

/** The verdict's first word, its details and its severity. */
export function currentVerdict() {
  if (monitor.error || !monitor.report) {
    const detail = "the node that serves this page does not report its status";
    return { word: "disconnected", detail, tone: /** @type {const} */ ("bad") };
  }
  const [, word, detail] = /^(\w*)\W*(.*)$/s.exec(monitor.report.verdict) ?? [];
  /** @type {Record<string, "good" | "warning" | undefined>} */
  const tones = { healthy: "good", degraded: "warning", unknown: "warning" };
  return { word, detail, tone: tones[word] ?? /** @type {const} */ ("bad") };
}
