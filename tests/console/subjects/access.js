// Logins, permissions, and other origins.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import { it } from "node:test";

import { until } from "../../clients/js/nodes.js";
import { PASSWORD, cluster, database, executeIn, host, tab, listen } from "../fixture.js";

async function limitsReaders() {
  await Promise.all([tab.page.waitForNavigation(), tab.press("Log out")]);
  await tab.logIn("reader", PASSWORD);
  await tab.see(".account span", "reader");
  await tab.visit("statements");
  await tab.see(".empty h2", "Permission denied");
  await tab.visit("data", { database, table: "items" });
  await tab.see(".grid td", "item 7");
  await tab.visit("sql", { database });
  await tab.see(".entries", "No statements yet");
  await tab.run("SELECT name FROM items WHERE id = 7");
  await tab.see(".grid td", "item 7");
  await tab.run("DELETE FROM items");
  await tab.see("[role=alert]", /^not authorized: user "reader"/);
}

async function needsNoFurtherPermissions() {
  await executeIn("design.db", "CREATE TABLE t (a)");
  await Promise.all([tab.page.waitForNavigation(), tab.press("Log out")]);
  await tab.logIn("designer", PASSWORD);
  await tab.see(".account span", "designer");
  await tab.visit("data", { database });
  await tab.see(".tables a", "items");
  await tab.visit("changes", { database: "design.db" });
  await tab.press("Turn on capture");
  await tab.press("Turn on");
  await tab.see(".feed-card .state", "Live");
}

/**
 * Chromium needs a certificate store and a prompt to present a certificate. So a proxy presents it,
 * and like a browser only for requests with credentials, which have the cookie.
 */
async function logsInByCertificate() {
  const [ca, cert, key] = ["ca.pem", "client-root.pem", "client-root.key"].map((name) =>
    readFileSync(join(cluster.authority, "..", name)),
  );
  const proxy = http.createServer((request, response) => {
    const { method, headers } = request;
    const options = { method, headers, ca, ...(headers.cookie && { cert, key }) };
    const forwarded = https.request(host + request.url, options, (reply) => {
      response.writeHead(reply.statusCode ?? 500, { ...reply.headers, "set-cookie": "a=b" });
      reply.pipe(response);
    });
    request.pipe(forwarded.on("error", () => response.destroy()));
  });
  try {
    await tab.page.goto(`${await listen(proxy)}/#data?database=${database}&table=items`);
    await tab.see(".account span", "root");
    await tab.see(".grid td", "item 7");
    await Promise.all([tab.page.waitForNavigation(), tab.press("Log in as another user")]);
    await tab.logIn("reader", PASSWORD);
    await tab.see(".account span", "reader");
    await tab.page.goto("about:blank");
  } finally {
    proxy.close();
    proxy.closeAllConnections();
  }
  await tab.page.browser().deleteMatchingCookies({ name: "a" });
  tab.origins.clear();
}

async function cannotBeFramed() {
  const server = http.createServer((_, response) => {
    response.setHeader("Content-Type", "text/html");
    response.end(`<link rel="icon" href="data:,"><iframe src="${host}/"></iframe>`);
  });
  try {
    await tab.page.goto(await listen(server));
    await until("the browser blocks the frame", async () =>
      /frame-ancestors/.test(`${tab.errors}`),
    );
    assert.match(tab.page.frames()[1].url(), /^chrome-error:/);
  } finally {
    server.close();
    server.closeAllConnections();
  }
  tab.errors = [];
  tab.origins.clear();
}

async function logsIn() {
  await tab.page.goto(host);
  await tab.logIn("admin", "wrong");
  await tab.see("[role=alert]", /password/);
  await tab.audit();
  await tab.logIn("admin", PASSWORD);
  await tab.see(".verdict h2", "Healthy");
  assert.equal((await tab.texts(".members tbody tr")).length, 3);
  const stored = "JSON.stringify([localStorage, sessionStorage, document.cookie])";
  assert.doesNotMatch(String(await tab.page.evaluate(stored)), /sword|Basic|YWRtaW4/);
}

export default function register() {
  it("lets a read-only user read but not write", limitsReaders);
  it("lists tables without read, and captures without write", needsNoFurtherPermissions);
  it("logs in by a client certificate", logsInByCertificate);
  it("cannot be framed by another origin", cannotBeFramed);
  it("rejects a wrong password, and does not store the right one", logsIn);
}
