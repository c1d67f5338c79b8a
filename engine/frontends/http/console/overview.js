// The cluster at a glance.

import { cancelButton } from "./cancellation.js";
import { Chart } from "./chart.js";
import { html, patch, styled } from "./dom.js";
import { capitalize, formatBytes, formatCount, formatDuration } from "./format.js";
import { formatLatency, formatNumber, shorten } from "./format.js";
import { icon } from "./icons.js";
import { HISTORY_SECONDS, currentVerdict, meanOf, monitor, sumOf, totalsOf } from "./monitor.js";
import { badge, card, notice, segmented, table } from "./widgets.js";

/**
 * @import { LongWork, Member, Report, Running, Sample, Webhook } from "./monitor.js"
 * @import { Context, View } from "./routes.js"
 */

/** The consecutive stages of a commit. The leader's own log write is part of the replication. */
const STAGES = [
  ["wait", "Wait", "for the write lock"],
  ["execute", "Execute", "in SQLite"],
  ["capture", "Capture", "the changed pages"],
  ["encode", "Encode", "the log entry"],
  ["majority_durable", "Replicate", "to a quorum of disks"],
  ["release", "Release", "the response"],
];

/** @type {Record<string, string | undefined>} */
const WORK_STAGES = { runs: "Executing", "is sent": "Replicating", "is filed": "Checkpointing" };

let windowSeconds = 60;

/** @param {Sample} sample */
function rateOf({ totals, seconds }) {
  return totals && (totals.get("total")?.count ?? 0) / seconds;
}

/** @param {Sample} sample */
function latencyOf({ totals }) {
  return meanOf(totals, "total");
}

function verdict() {
  const { word, detail, tone } = currentVerdict();
  const text = html("div", "", html("h2", "", capitalize(word)), html("p", "", capitalize(detail)));
  return html("div", `verdict ${tone}`, icon(tone), text);
}

/** @param {Report} report */
function facts({ status, databases }) {
  /** @type {(name: string, value: string, detail: string, tone?: string) => HTMLElement} */
  const fact = (name, value, detail, tone = "") => {
    const small = html("dd", { class: "detail", title: detail }, detail);
    return html("div", tone, html("dt", "", name), html("dd", "", value), small);
  };
  const { leader, backup } = status;
  const bytes = databases.reduce((sum, database) => sum + database.bytes, 0);
  const age = backup?.age_seconds ?? null;
  const backupState =
    age === null ? (backup?.error ? "Failing" : "On") : formatDuration(Math.ceil(age));
  return [
    fact("Leader", leader ? `Node ${leader.id}` : "None", `Term ${formatNumber(status.term)}`),
    fact("Data", formatBytes(bytes), formatCount(databases.length, "database")),
    backup
      ? fact(age === null ? "Backup" : "Backup age", backupState, backup.destination)
      : fact("Backup", "Off", "Not configured"),
  ];
}

/** @param {Report} report */
function warnings({ status }) {
  const days = status.certificate_days_left ?? Infinity;
  const all = [
    ...(status.warnings ?? []),
    status.backup?.error && `the backup is failing: ${status.backup.error}`,
    days < 30 && `the certificate of node ${status.id} expires in ${formatCount(days, "day")}`,
    status.slow_io,
  ];
  return all.map((text) => text && notice("warning", text));
}

/** @param {Webhook} webhook */
function webhookCard(webhook) {
  const { lag_batches, lag_seconds, error, lost_changes, last_loss } = webhook;
  let [state, tone] = webhook.delivers ? ["Delivering", "good"] : ["Not delivering", "warning"];
  if (error) [state, tone] = ["Failing", "bad"];
  const batches = `${formatNumber(lag_batches)} ${lag_batches === 1 ? "batch" : "batches"}`;
  /** @type {(name: string, ...value: (Node | string)[]) => HTMLElement} */
  const entry = (name, ...value) => html("div", "", html("dt", "", name), html("dd", "", ...value));
  const entries = [
    entry("Receiver", webhook.destination),
    entry("Lag", lag_batches ? `${formatDuration(lag_seconds)} · ${batches}` : "None"),
    entry("Lost changes", lost_changes ? `At least ${formatNumber(lost_changes)}` : "None"),
  ];
  const causes = [
    error && entry("Error", capitalize(error)),
    last_loss && entry("Last loss", capitalize(last_loss)),
  ];
  const aside = html("span", `state ${tone}`, state);
  return card("Webhook", aside, html("dl", "webhook", ...entries, ...causes));
}

/**
 * @param {Partial<LongWork>} work
 * @param {Running} [holder] The transaction, if the user may cancel it.
 */
function workItem({ database, what = "transaction", stage, seconds, written_bytes }, holder) {
  const details = [
    stage && (WORK_STAGES[stage] ?? stage),
    typeof seconds === "number" && formatDuration(seconds),
    typeof written_bytes === "number" && `${formatBytes(written_bytes)} written`,
    holder && shorten(holder.sql, 100),
  ];
  const title = html("strong", "", `${capitalize(what)} in ${database}`);
  const text = html("div", "", title, html("span", "", details.filter(Boolean).join(" · ")));
  const attributes = { "data-key": holder && String(holder.id) };
  return html("li", attributes, html("span", "spinner"), text, holder && cancelButton(holder));
}

/**
 * Only lock holders have an id. The long work adds their progress, and the commits that are being
 * checkpointed, which have no time.
 * @param {Report} report
 */
function workItems({ status: { long_work = [], running_statements = [] } }) {
  const holders = running_statements.filter(({ lock_seconds }) => (lock_seconds ?? 0) >= 1);
  /** @type {(work: LongWork, holder: Running) => boolean} */
  const isOf = (work, holder) => work.seconds !== null && work.database === holder.database;
  const items = holders.map((holder) => {
    const progress = long_work.find((work) => isOf(work, holder));
    return workItem(
      { ...progress, database: holder.database, seconds: holder.lock_seconds },
      holder,
    );
  });
  const others = long_work.filter((work) => !holders.some((holder) => isOf(work, holder)));
  return [...items, ...others.map((work) => workItem(work))];
}

/**
 * @param {Member} member
 * @param {Report} report
 */
function memberRow(member, { node }) {
  const { id, address, reachable, snapshot, impairment, matched_index } = member;
  // A new leader assumes an empty log until the member responds.
  const lag = matched_index === 0 && !reachable ? null : member.lag;
  const name = html("strong", "", `Node ${id}`, id === node.id && html("small", "", "this node"));
  const role = member.read_replica ? "Read replica" : capitalize(member.role);
  let [state, tone] = reachable ? ["Reachable", "good"] : ["Unreachable", "bad"];
  if (reachable === undefined || monitor.error) [state, tone] = ["Unknown", ""];
  else if (reachable && snapshot) {
    const percent = Math.floor((100 * snapshot.sent_bytes) / Math.max(snapshot.bytes, 1));
    [state, tone] = [`Snapshot ${percent} %`, "warning"];
  } else if (reachable && impairment) {
    [state, tone] = [capitalize(impairment.replace("_", " ")), "bad"];
  }
  return [
    html("div", "member", name, html("span", "", address)),
    member.leader ? badge("Leader", "accent") : badge(role),
    html("span", `state ${tone}`, html("span", "", state)),
    html("td", "numeric", lag === null ? "–" : formatNumber(lag)),
  ];
}

/** @param {Report} report */
function members(report) {
  const lag = html("th", { class: "numeric", title: "Log entries behind the leader" }, "Lag");
  const rows = report.status.members.map((member) => memberRow(member, report));
  const count = html("span", "hint", formatCount(rows.length, "node"));
  return card("Members", count, table("Members", ["Node", "Role", "State", lag], rows, "members"));
}

/**
 * @param {Report} report
 * @param {Sample[]} samples
 */
function stages({ status }, samples) {
  const recent = sumOf(samples);
  const isRecent = meanOf(recent, "total") !== null;
  const totals = isRecent ? recent : totalsOf(status);
  const means = STAGES.map(([stage]) => meanOf(totals, stage) ?? 0);
  const sum = means.reduce((one, other) => one + other);
  const parts = means.map((mean, index) =>
    styled(html("i", `stage-${index}`), { flexGrow: String(sum && (100 * mean) / sum) }),
  );
  const rows = STAGES.map(([, name, detail], index) =>
    html(
      "li",
      "",
      html("i", `stage-${index}`),
      html("span", "", name, " ", html("small", "", detail)),
      html("strong", "", sum ? formatLatency(means[index]) : "–"),
      html("small", "", sum ? `${Math.round((100 * means[index]) / sum)} %` : ""),
    ),
  );
  const disk = isRecent ? meanOf(totals, "local_durable") : null;
  const hint = [
    !isRecent && `since node ${status.id} started`,
    disk !== null && `local disk write ${formatLatency(disk)}`,
  ];
  return card(
    "Where a commit’s time goes",
    html("span", "hint", sum ? capitalize(hint.filter(Boolean).join(" · ")) : "No commits yet"),
    html("div", "stages", html("div", "bar", ...parts), html("ul", "", ...rows)),
  );
}

/**
 * A chart with its latest value.
 * @param {string} title
 * @param {(sample: Sample) => number | null} valueOf
 * @param {(value: number) => string} format
 */
function chartCard(title, valueOf, format) {
  const [chart, latest] = [new Chart(title, valueOf, format), html("strong", "latest")];
  /** @param {Sample[]} samples */
  const show = (samples) => {
    const value =
      samples.length > 0 && !monitor.error ? valueOf(samples[samples.length - 1]) : null;
    latest.textContent = value === null ? "–" : format(value);
    chart.show(samples, windowSeconds);
  };
  return { element: card(title, latest, chart.element), show };
}

/**
 * A node measures only the commits of the shards that it leads.
 * @param {Report} report
 */
function activityScope({ status }) {
  const shards = status.shards ?? [];
  const led = shards.filter((shard) => shard.leader?.id === status.id).length;
  return (
    led < shards.length && `The ${led} of ${shards.length} shards that node ${status.id} leads`
  );
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function overviewView({ signal }) {
  const [state, figures] = [html("div", { role: "status" }), html("dl", "facts")];
  const [alerts, details, scope] = [
    html("div", "stack"),
    html("div", "pair"),
    html("span", "hint"),
  ];
  const charts = [
    chartCard("Commits per second", rateOf, formatNumber),
    chartCard("Mean commit latency", latencyOf, formatLatency),
  ];
  const render = () => {
    const { report } = monitor;
    if (!report) return;
    const start = (monitor.samples.at(-1)?.time ?? 0) - windowSeconds * 1_000;
    const samples = monitor.samples.filter(({ time }) => time >= start);
    const work = workItems(report);
    const workCard = card("Long-running transactions", null, html("ul", "work", ...work));
    patch(state, verdict());
    patch(figures, ...facts(report));
    const webhook = report.status.webhook && webhookCard(report.status.webhook);
    patch(alerts, ...warnings(report), work.length > 0 && workCard, webhook);
    patch(details, members(report), stages(report, samples));
    patch(scope, activityScope(report));
    charts.forEach((chart) => chart.show(samples));
  };
  /** @type {[string, number][]} */
  const windows = [60, 300, HISTORY_SECONDS].map((seconds) => [`${seconds / 60} min`, seconds]);
  const range = segmented("Time range", windows, windowSeconds, (seconds) => {
    windowSeconds = seconds;
    render();
  });
  monitor.addEventListener("change", render, { signal });
  render();
  const element = html(
    "div",
    "stack overview",
    html("section", "card summary", state, figures),
    alerts,
    html("div", "section-title", html("h2", "", "Activity"), scope, range),
    html("div", "pair charts", ...charts.map((chart) => chart.element)),
    details,
  );
  return { element };
}
