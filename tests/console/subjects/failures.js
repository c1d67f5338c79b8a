// Failures of nodes, the webhook and the backup. Each test leaves its failure in place.

import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";

import { until } from "../../clients/js/nodes.js";
import {
  HOOKED,
  cluster,
  database,
  directory,
  execute,
  executeIn,
  host,
  receiver,
  signalNode,
  tab,
} from "../fixture.js";

/** The nodes that do not serve the console. */
let [leader, follower] = ["", ""];

async function namesAHangingNode() {
  await tab.visit("overview");
  await tab.see(".verdict h2", "Healthy");
  // The console's node may have won an election since the start.
  leader = await until("another node leads", async () => {
    const [address] = await tab.texts(".members tr:has(.accent) .member > span");
    if (`https://${address}` !== host) return address && `https://${address}`;
    const [other] = cluster.hosts.filter((at) => at !== host);
    cluster.command(["cluster", "transfer"], new URL(other).host);
    return "";
  });
  [follower] = cluster.hosts.filter((other) => other !== host && other !== leader);
  signalNode(follower, "SIGSTOP");
  await tab.visit("statements");
  await tab.see(".notice", /^Node \d+ does not respond/);
}

async function recoversWithTheQuorum() {
  await cluster.kill(leader);
  await tab.visit("data", { database, table: "items" });
  await tab.see("[role=alert]", /leader/i).finally(() => signalNode(follower, "SIGCONT"));
  await tab.see(".grid td", "item 7");
  await tab.seeAll("[role=alert]", []);
}

async function showsTheFailover() {
  await tab.press("Overview");
  await tab.see(".mark", /^Node \d+ elected$/);
  await tab.see(".verdict h2", "Degraded");
  await tab.see(".members tr", /LeaderReachable/);
  await tab.see(".members tr", new RegExp(`${new URL(leader).host}VoterUnreachable–$`));
  await until("the charts show commits", async () => {
    await execute("UPDATE items SET name = random() WHERE id = 1");
    return (await tab.texts(".latest")).every((text) => /[1-9]/.test(text));
  });
}

async function showsWebhook() {
  await tab.press("Overview");
  await tab.see(".webhook div", "Lost changesNone");
  await executeIn(HOOKED, "INSERT INTO t VALUES (zeroblob(1000))");
  await tab.see(".webhook div", "Lost changesAt least 1");
  await tab.see(".webhook div", /^Last lossThe receiver rejected a row as too large/);
  await tab.see(".notice", /has lost changes/);
  receiver.isDown = true;
  await executeIn(HOOKED, "INSERT INTO t VALUES (1)");
  await tab.see(".webhook div", /^ErrorThe receiver responds with status 500/);
  await tab.see(".webhook div", /^Lag\d+ s · 1 batch$/);
}

async function showsAFailingBackup() {
  await tab.see(".facts dt", "Backup age");
  const backup = join(directory, "backup");
  await until("a file has replaced the backup's directory", async () => {
    renameSync(backup, join(directory, `moved-${Date.now()}`));
    writeFileSync(backup, "");
    return true;
  });
  await execute("UPDATE items SET name = random() WHERE id = 1");
  await tab.see(".notice", /backup is failing/);
  await tab.audit();
}

export default function register() {
  it("names a node whose statements are missing", namesAHangingNode);
  it("shows the tables when the quorum is back", recoversWithTheQuorum);
  it("shows the new leader, and no lag for the killed one", showsTheFailover);
  it("shows the webhook's lag, errors and losses", showsWebhook);
  it("shows a failing backup", showsAFailingBackup);
}
