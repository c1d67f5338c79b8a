// The frame around the views: navigation, the choice of a database, and routing.

import { changesView } from "./changes.js";
import { dataView } from "./data.js";
import { fill, html, patch } from "./dom.js";
import { editorView } from "./editor.js";
import { capitalize, formatBytes, messageOf } from "./format.js";
import { icon } from "./icons.js";
import { logo } from "./login.js";
import { currentVerdict, monitor } from "./monitor.js";
import { overviewView } from "./overview.js";
import { currentRoute, linkTo } from "./routes.js";
import { createDatabase } from "./sql.js";
import { statementsView } from "./statements.js";
import { button, emptyState, iconButton, notice, showDialog, showError } from "./widgets.js";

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

/** @param {string} view The view in which to open it. */
async function newDatabase(view) {
  const rules = { required: true, pattern: "[A-Za-z0-9._\\-]+", autocapitalize: "off" };
  const input = html("input", { placeholder: "app.db", autofocus: true, ...rules });
  const hint = html("p", "hint", "Letters, digits, dots, underscores and hyphens.");
  const content = [html("label", "", "Name", input), hint];
  if (!(await showDialog("New database", content, { accept: "Create", kind: "primary" }))) return;
  try {
    await createDatabase(input.value);
    location.hash = linkTo(view, { database: input.value });
  } catch (error) {
    await showError("The database was not created", error);
  }
}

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

export class Shell {
  #page = OVERVIEW;
  /** The database that was chosen last. */
  #database = "";
  /** @type {View | null} Null while the database does not exist. */
  #view = null;
  #lifetime = new AbortController();
  #links = PAGES.map((page) =>
    html("a", { href: linkTo(page.name) }, icon(page.icon), html("span", "", page.title)),
  );
  #title = html("h1", { tabindex: "-1" });
  #picker = html("select", {
    "aria-label": "Database",
    onchange: ({ target }) => (location.hash = linkTo(this.#page.name, { database: target.value })),
  });
  #size = html("span", "hint");
  #add = iconButton("plus", "New database", () => newDatabase(this.#page.name));
  #databaseControls = html("div", "actions", this.#size, this.#picker, this.#add);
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
      html("nav", { "aria-label": "Views" }, ...this.#links),
      this.#cluster,
      account,
    );
    const heading = html("div", "heading", this.#title, this.#databaseControls);
    const main = html("main", "", heading, this.#connection, this.#content);
    fill(document.body, html("div", "shell", sidebar, main));
    addEventListener("hashchange", () => this.#route());
    monitor.addEventListener("change", () => (this.#view ? this.#showStatus() : this.#route()));
    this.#route();
  }

  #route() {
    const { name, parameters } = currentRoute();
    const page = PAGES.find((other) => other.name === name) ?? OVERVIEW;
    const names = monitor.report?.databases.map((database) => database.name) ?? [];
    const fallback = names.includes(this.#database) ? this.#database : (names[0] ?? "");
    const database = parameters.get("database") ?? fallback;
    const isNewPage = page !== this.#page;
    const isSame = !isNewPage && database === this.#database;
    this.#page = page;
    this.#database = database;
    this.#title.textContent = page.title;
    document.title = `${page.title} · Ringlite`;
    this.#links.forEach(
      (link, index) => (link.ariaCurrent = PAGES[index] === page ? "page" : null),
    );
    this.#showStatus();
    if (isSame && this.#view) {
      this.#view.update?.(parameters);
      return;
    }
    this.#lifetime.abort();
    this.#lifetime = new AbortController();
    const context = { database, parameters, signal: this.#lifetime.signal };
    const canShow = CLUSTER_PAGES.includes(page) || names.includes(database);
    this.#view = canShow ? page.create(context) : null;
    if (this.#view) fill(this.#content, this.#view.element);
    else this.#showMissing();
    if (isNewPage) this.#title.focus();
  }

  #showMissing() {
    const add = () => newDatabase(this.#page.name);
    const create = button("New database", add, { icon: "plus", kind: "primary" });
    const [title, text] = this.#database
      ? ["Database not found", `${this.#database} does not exist, or you have no permission in it.`]
      : ["No databases", "There is none yet, or you have no permission in any."];
    const element = emptyState("database", title, text, create);
    element.dataset.key = "missing";
    patch(this.#content, element);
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
    const databases = report?.databases ?? [];
    const selected = databases.find(({ name }) => name === this.#database);
    this.#databaseControls.hidden = CLUSTER_PAGES.includes(this.#page) || databases.length === 0;
    patch(this.#size, selected && formatBytes(selected.bytes));
    const options = databases.map(({ name }) => html("option", { value: name }, name));
    const prompt = !selected && html("option", { value: "", disabled: true }, "Choose a database");
    patch(this.#picker, prompt, ...options);
    if (this.#picker.value !== (selected?.name ?? "")) this.#picker.value = selected?.name ?? "";
  }
}
