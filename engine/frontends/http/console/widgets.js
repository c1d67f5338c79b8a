// Small components that several views share.

import { html } from "./dom.js";
import { capitalize, messageOf } from "./format.js";
import { icon } from "./icons.js";
import { highlight } from "./syntax.js";

/**
 * @import { Child } from "./dom.js"
 * @import { IconName } from "./icons.js"
 */

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {{icon?: IconName, kind?: string}} options The kind is a class, such as "primary".
 */
export function button(label, onclick, { icon: name, kind = "" } = {}) {
  const attributes = { type: "button", class: `button ${kind}`, onclick };
  return html("button", attributes, name && icon(name), html("span", "", label));
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {() => unknown} onclick
 */
export function iconButton(name, label, onclick) {
  const attributes = { type: "button", class: "button square", title: label, onclick };
  return html("button", { ...attributes, "aria-label": label }, icon(name));
}

/**
 * @param {string} label
 * @param {(text: string) => void} onsearch
 * @param {string} value
 */
export function searchField(label, onsearch, value = "") {
  const attributes = { type: "search", placeholder: label, "aria-label": label, value };
  return html("input", { ...attributes, oninput: ({ target }) => onsearch(target.value) });
}

/**
 * Unlike the `disabled` attribute, this lets a button keep the focus. Its listener still runs.
 * @param {HTMLElement} control
 * @param {boolean} isEnabled
 */
export function setEnabled(control, isEnabled) {
  control.setAttribute("aria-disabled", String(!isEnabled));
}

/**
 * Buttons of which one is pressed.
 * @template Choice
 * @param {string} label
 * @param {[string, Choice][]} choices
 * @param {Choice} initial
 * @param {(choice: Choice) => void} onchange
 */
export function segmented(label, choices, initial, onchange) {
  const buttons = choices.map(([text, choice], chosen) => {
    const onclick = () => {
      buttons.forEach((other, index) => (other.ariaPressed = String(index === chosen)));
      onchange(choice);
    };
    const attributes = { type: "button", "aria-pressed": String(choice === initial), onclick };
    return html("button", attributes, text);
  });
  return html("div", { class: "segmented", role: "group", "aria-label": label }, ...buttons);
}

/**
 * @param {string} text
 * @param {string} tone
 */
export function badge(text, tone = "") {
  return html("span", `badge ${tone}`, text);
}

/**
 * @param {"good" | "warning" | "bad" | "info"} tone
 * @param {Child[]} content
 */
export function notice(tone, ...content) {
  const attributes = { class: `notice ${tone}`, role: tone === "bad" && "alert" };
  return html("div", attributes, icon(tone), html("div", "", ...content));
}

/** @param {unknown} error */
export function errorNotice(error) {
  return notice("bad", capitalize(messageOf(error)));
}

/**
 * @param {IconName} name
 * @param {string} title
 * @param {string} text
 * @param {Child[]} actions
 */
export function emptyState(name, title, text, ...actions) {
  const content = [icon(name), html("h2", "", title), html("p", "", text)];
  return html("div", "empty", ...content, ...actions);
}

/** @param {string} text */
export function loading(text = "Loading…") {
  return html("div", "loading", html("span", "spinner"), text);
}

/**
 * @param {string} title
 * @param {Child} aside Shown opposite the title.
 * @param {Child[]} content
 */
export function card(title, aside, ...content) {
  return html("section", "card", html("header", "", html("h2", "", title), aside), ...content);
}

/** @param {string} sql */
export function sqlBlock(sql) {
  return html("pre", { class: "code", tabindex: "0" }, ...highlight(sql));
}

/**
 * A table that scrolls within its container, also by keyboard.
 * @param {string} label
 * @param {Child[]} headings Header cells, or their text.
 * @param {Child[][]} rows Cells, or their content.
 * @param {string} kind
 * @param {string[]} keys Those of the rows, for `patch`.
 */
export function table(label, headings, rows, kind = "", keys = []) {
  /** @type {(tag: "th" | "td", cells: Child[], key?: string) => HTMLElement} */
  const row = (tag, cells, key) => {
    const wrapped = cells.map((at) =>
      at instanceof HTMLTableCellElement ? at : html(tag, "", at),
    );
    return html("tr", { "data-key": key }, ...wrapped);
  };
  const head = html("thead", "", row("th", headings));
  const body = html("tbody", "", ...rows.map((cells, index) => row("td", cells, keys[index])));
  const attributes = { class: "scroller", tabindex: "0", role: "group", "aria-label": label };
  return html("div", attributes, html("table", kind, head, body));
}

/** After a click in a dialog, Chromium focuses a text area again, but without its selection. */
function saveSelection() {
  const field = document.activeElement;
  if (!(field instanceof HTMLTextAreaElement)) return () => {};
  const { selectionStart, selectionEnd } = field;
  return () => {
    field.blur();
    field.focus();
    field.setSelectionRange(selectionStart, selectionEnd);
  };
}

/**
 * Shows a modal dialog, and resolves to whether the user has accepted it.
 * @param {string} title
 * @param {Child[]} content
 * @param {{accept?: string, dismiss?: string, kind?: string}} buttons
 * @returns {Promise<boolean>}
 */
export function showDialog(title, content, { accept, dismiss = "Cancel", kind = "danger" }) {
  const dismissButton = button(dismiss, () => dialog.close());
  const acceptButton =
    accept && html("button", { type: "submit", class: `button ${kind}` }, accept);
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    dialog.close("accepted");
  };
  const heading = html("h2", { id: "dialog-title" }, title);
  const footer = html("footer", "", dismissButton, acceptButton);
  const form = html("form", { onsubmit }, heading, ...content, footer);
  const dialog = html("dialog", { "aria-labelledby": "dialog-title" }, form);
  const restoreSelection = saveSelection();
  document.body.append(dialog);
  dialog.showModal();
  // An accidental Enter must not confirm anything.
  (form.querySelector("input[autofocus]") ? form.querySelector("input") : dismissButton)?.focus();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      restoreSelection();
      resolve(dialog.returnValue === "accepted");
    });
  });
}

/**
 * @param {string} title
 * @param {unknown} error
 */
export function showError(title, error) {
  return showDialog(title, [errorNotice(error)], { dismiss: "Close" });
}
