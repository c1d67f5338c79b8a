// The frame around the views: navigation and routing.

import { changesView } from "./changes.js";
import { dataView } from "./data.js";
import { databasesView, findDatabase, missingDatabaseView, newDatabase } from "./databases.js";
import { fill, html, patch } from "./dom.js";
import { editorView } from "./editor.js";
import { capitalize, formatBytes, messageOf } from "./format.js";
import { icon } from "./icons.js";
import { logo } from "./login.js";
import { currentVerdict, monitor } from "./monitor.js";
import { overviewView } from "./overview.js";
import { currentRoute, linkTo } from "./routes.js";
import { statementsView } from "./statements.js";
import { button, iconButton, notice } from "./widgets.js";

/**
 * @import { IconName } from "./icons.js"
 * @import { Context, View } from "./routes.js"
 * @typedef {{name: string, title: string, icon: IconName, create: (context: Context) => View}} Page
 */

/** @type {Page[]} */
const PAGES = [
  { name: "overview", title: "Overview", icon: "overview", create: overviewView },
  { name: "statements", title: "Statements", icon: "history", create: statementsView },
  { name: "data", title: "Databases", icon: "database", create: dataView },
  { name: "sql", title: "SQL editor", icon: "sql", create: editorView },
  { name: "changes", title: "Changes", icon: "changes", create: changesView },
];
const [OVERVIEW, STATEMENTS] = PAGES;
/** These pages cover all databases. */
const CLUSTER_PAGES = [OVERVIEW, STATEMENTS];

/** Why the status is out of date, and what the user can do. */
function connectionNotice() {
  const { error, report } = monitor;
  if (!error) return null;
  const text = `The status is out of date: ${messageOf(error)}. `;
  if (monitor.isLoggedOut) {
    return notice("bad", text, html("a", { href: "/" }, "Log in again"));
  }
  const others = report?.status.members.filter(({ id }) => id !== report.node.id) ?? [];
  const links = others.flatMap(({ address }, index) => [
    index === 0 ? "Other nodes: " : ", ",
    html("a", { href: `${location.protocol}//${address}/`, rel: "noreferrer" }, address),
  ]);
  return notice("bad", text, ...links);
}

/** The page and the database in the URL, and the view that they need now. */
function currentTarget() {
  const { name, parameters } = currentRoute();
  const page = PAGES.find((other) => other.name === name) ?? OVERVIEW;
  const database = parameters.get("database");
  if (CLUSTER_PAGES.includes(page)) return { page, database, create: page.create };
  if (database === null) return { page, database, create: databasesView };
  const id = findDatabase(database)?.id;
  return { page, database, id, create: id === undefined ? missingDatabaseView : page.create };
}

export class Shell {
  /** @type {(ReturnType<typeof currentTarget> & {view: View}) | null} */
  #shown = null;
  #lifetime = new AbortController();
  #links = html("nav", { "aria-label": "Views" });
  #title = html("h1", { tabindex: "-1" });
  #databaseControls = html("div", "actions");
  #cluster = html("div", "cluster");
  #connection = html("div", "stack");
  #content = html("div", "content");

  /** @param {HTMLElement} account */
  constructor(account) {
    const skip = button("Skip to the content", () => this.#title.focus(), { kind: "skip" });
    const sidebar = html(
      "header",
      "sidebar",
      skip,
      html("div", "brand", logo(), "Ringlite"),
      this.#links,
      this.#cluster,
      account,
    );
    const heading = html("div", "heading", this.#title, this.#databaseControls);
    const main = html("main", "", heading, this.#connection, this.#content);
    fill(document.body, html("div", "shell", sidebar, main));
    addEventListener("hashchange", () => {
      // It would act on what is no longer shown.
      for (const dialog of document.querySelectorAll("dialog")) dialog.close();
      this.#route(true);
    });
    monitor.addEventListener("change", () => this.#route(false));
    this.#route(true);
  }

  /** @param {boolean} hasNavigated Otherwise only the status has changed. */
  #route(hasNavigated) {
    const [target, shown] = [currentTarget(), this.#shown];
    const { page, database, id, create } = target;
    this.#showStatus();
    this.#showPlace(page, database);
    if (shown?.page === page && shown.database === database && shown.id === id) {
      if (!hasNavigated) return;
      if (shown.view.update) return shown.view.update();
    }
    this.#lifetime.abort();
    this.#lifetime = new AbortController();
    const view = create({ database: database ?? "", signal: this.#lifetime.signal });
    this.#shown = { ...target, view };
    if (view.element.isConnected) return;
    fill(this.#content, view.element);
    if (!hasNavigated || !shown) return;
    const search = create === databasesView ? view.element.querySelector("input") : null;
    this.#title.focus();
    search?.focus();
  }

  /**
   * @param {Page} page
   * @param {string | null} database
   */
  #showPlace(page, database) {
    patch(this.#title, page.title);
    document.title = [page.title, database, "Ringlite"].filter(Boolean).join(" · ");
    const links = PAGES.map((other) => {
      const attributes = {
        href: linkTo(other.name, { database }),
        "aria-current": other === page && "page",
      };
      return html("a", attributes, icon(other.icon), html("span", "", other.title));
    });
    patch(this.#links, ...links);
    this.#databaseControls.hidden = CLUSTER_PAGES.includes(page);
    const selected = database !== null && findDatabase(database);
    const attributes = { class: "button picker", href: linkTo(page.name), title: "All databases" };
    patch(
      this.#databaseControls,
      html("span", "hint", selected && formatBytes(selected.bytes)),
      html(
        "a",
        { ...attributes, hidden: database === null },
        icon("database"),
        html("span", "", database),
        icon("next"),
      ),
      iconButton("plus", "New database", newDatabase),
    );
  }

  #showStatus() {
    const { report } = monitor;
    const { word, tone } = currentVerdict();
    patch(
      this.#cluster,
      html("span", `state ${tone}`, capitalize(word)),
      report && html("small", "", `Node ${report.node.id} · version ${report.version}`),
    );
    patch(this.#connection, connectionNotice());
  }
}
