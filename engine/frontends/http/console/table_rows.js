// The rows of a table. Their filter, order and page are in the URL.

import { fill, html } from "./dom.js";
import { grid } from "./grid.js";
import { countRows, readPage } from "./page_query.js";
import { PAGE_ROWS, lastPage, pager } from "./pager.js";
import { currentPage, parameter, setParameters } from "./routes.js";
import { errorNotice, iconButton, loading } from "./widgets.js";

/** @import { Parameters } from "./routes.js" */

function currentOrder() {
  const column = parameter("sort");
  return column === null ? null : { column, isDescending: parameter("order") === "desc" };
}

export class RowsPanel {
  #table;
  #signal;
  #loads = new AbortController();
  /** @type {number | null} Counting reads all rows, so another page or order reuses the count. */
  #total = null;
  #content = html("div", "rows", loading());
  #pager = pager("row", (page) => this.#change({ page: String(page) }));
  /** @type {HTMLInputElement} */
  #where = html("input", {
    type: "search",
    value: parameter("where") ?? "",
    placeholder: "id > 100 AND name LIKE 'a%'",
    spellcheck: "false",
    autocapitalize: "off",
    // The field's own button clears it without submitting it.
    oninput: () => this.#where.value === "" && parameter("where") && this.#filter(),
  });

  /**
   * @param {string} database
   * @param {string} table
   * @param {AbortSignal} signal
   */
  constructor(database, table, signal) {
    this.#table = { database, table };
    this.#signal = signal;
    /** @param {Event} event */
    const onsubmit = (event) => {
      event.preventDefault();
      this.#filter();
    };
    const label = html("label", "", html("code", "keyword", "WHERE"), this.#where);
    const submit = html("button", { type: "submit", class: "button" }, "Filter");
    const filter = html("form", { class: "filter", onsubmit }, label, submit);
    const refresh = iconButton("refresh", "Reload the rows", () => this.reload());
    this.#pager.element.hidden = true;
    this.elements = [filter, this.#content, html("footer", "", refresh, this.#pager.element)];
  }

  reload() {
    this.#total = null;
    this.#load();
  }

  #filter() {
    setParameters({ where: this.#where.value.trim() || null, page: null });
    this.reload();
  }

  /** @param {Parameters} parameters */
  #change(parameters) {
    setParameters(parameters);
    this.#load();
  }

  /**
   * Ascending, then descending, then unsorted.
   * @param {string} column
   */
  #sort(column) {
    const order = currentOrder();
    if (order?.column !== column) this.#change({ sort: column, order: null, page: null });
    else if (!order.isDescending) this.#change({ order: "desc", page: null });
    else this.#change({ sort: null, order: null, page: null });
  }

  /** @param {HTMLElement[]} elements They keep the scroll position and the focused heading. */
  #show(...elements) {
    const headings = () => [...this.#content.querySelectorAll("th")];
    const focused = headings().findIndex((heading) => heading.contains(document.activeElement));
    const scrolled = this.#content.firstElementChild?.scrollLeft ?? 0;
    fill(this.#content, ...elements);
    this.#content.firstElementChild?.scrollTo(scrolled, 0);
    this.#content.ariaBusy = "false";
    headings()[focused]?.querySelector("button")?.focus();
  }

  async #load() {
    this.#loads.abort();
    this.#loads = new AbortController();
    const signal = AbortSignal.any([this.#signal, this.#loads.signal]);
    const source = { ...this.#table, where: parameter("where") ?? "" };
    const [order, page] = [currentOrder(), currentPage()];
    this.#pager.expect(page);
    // The extra row shows whether there is another page.
    const range = { order, offset: (page - 1) * PAGE_ROWS, count: PAGE_ROWS + 1 };
    this.#content.ariaBusy = "true";
    try {
      const { columns, rows } = await readPage(source, range, signal);
      if (rows.length === 0 && page > 1) {
        this.#total = await countRows(source, signal);
        this.#change({ page: String(Math.min(lastPage(this.#total), page - 1)) });
        return;
      }
      const seen = range.offset + rows.length;
      if (rows.splice(PAGE_ROWS).length === 0) this.#total = seen;
      else if (seen > (this.#total ?? 0)) this.#total = null;
      const none = rows.length === 0 ? [html("p", "no-rows", "No rows")] : [];
      this.#show(grid({ columns, rows }, { order, onsort: (at) => this.#sort(at) }), ...none);
      this.#pager.element.hidden = false;
      this.#pager.show(page, rows.length, this.#total);
      // The rows do not wait for the count, and stay if it fails.
      const total = this.#total ?? (await countRows(source, signal).catch(() => null));
      signal.throwIfAborted();
      this.#total = total;
      this.#pager.show(page, rows.length, total);
    } catch (error) {
      if (signal.aborted) return;
      this.#show(errorNotice(error));
      this.#pager.element.hidden = true;
    }
  }
}
