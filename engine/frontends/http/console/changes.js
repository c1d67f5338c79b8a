// The live change stream of a database, and its capture settings.

import { chooseTables, turnCaptureOff } from "./capture.js";
import { fill, html, patch } from "./dom.js";
import { Feed } from "./feed.js";
import { shorten } from "./format.js";
import { capturedNames, watchSchema } from "./schema.js";
import { visibleName } from "./syntax.js";
import { button, emptyState, errorNotice, loading } from "./widgets.js";

/**
 * @import { Context, View } from "./routes.js"
 * @import { Schema } from "./schema.js"
 */

/** @type {{stream: string, feed: Feed} | null} It keeps its changes while another view is shown. */
let last = null;
/** @type {{database: string, stream: string} | null} The same, but also while capture is off. */
let shown = null;

function closeFeed() {
  last?.feed.close();
  last = null;
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function changesView({ database, signal }) {
  const [content, scope] = [html("div", "stack", loading()), html("strong")];
  /** @type {Schema} The one that is shown. */
  let schema;
  /** @param {typeof chooseTables} dialog */
  const configure = (dialog) => async () => {
    await dialog(database, schema);
    await check();
    if (document.activeElement === document.body) content.querySelector("button")?.focus();
  };
  const text = `Turn it on to see each insert, update and delete in ${database} as it commits.`;
  const turnOn = button("Turn on capture", configure(chooseTables), { kind: "primary" });
  const off = emptyState("changes", "Capture is off", text, turnOn);
  const choose = button("Choose tables", configure(chooseTables));
  const actions = html("div", "actions", choose, button("Turn off", configure(turnCaptureOff)));
  const settings = html("div", "section-title", html("p", "", "Capturing ", scope), actions);
  const restart = () => {
    closeFeed();
    render();
  };
  const render = () => {
    const { capture } = schema;
    const stream = `${database} ${capture?.nonce}`;
    // A stream that has replaced the one that was shown begins with its first change.
    const from = shown?.database === database && shown.stream !== stream ? "oldest" : "now";
    shown = { database, stream };
    if (last?.stream !== stream) closeFeed();
    if (!capture) return off.isConnected || fill(content, off);
    if (capture.error) return fill(content, errorNotice(capture.error));
    patch(scope, shorten(capture.tables?.map(visibleName).join(", ") ?? "all tables", 200));
    last ??= { stream, feed: new Feed(database, from) };
    last.feed.show(signal, capturedNames(schema), restart);
    if (!content.contains(last.feed.element)) fill(content, settings, last.feed.element);
  };
  const { problem, check } = watchSchema(database, signal, (current) => {
    schema = current;
    render();
  });
  return { element: html("div", "stack changes", problem, content) };
}
