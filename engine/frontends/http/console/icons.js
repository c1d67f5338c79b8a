// Line icons on a grid of 20 by 20.

import { svg } from "./dom.js";

const CIRCLE = "M10 2.5a7.5 7.5 0 1 0 0 15a7.5 7.5 0 0 0 0-15z";

const PATHS = {
  overview: "M2 10.5h3.5l2.5-6.5 4 12 2.5-5.5h3.5",
  database: "M4 5c0-3.3 12-3.3 12 0s-12 3.3-12 0v10c0 3.3 12 3.3 12 0V5M4 10c0 3.3 12 3.3 12 0",
  sql:
    "M4 3.5h12a1.5 1.5 0 0 1 1.5 1.5v10a1.5 1.5 0 0 1-1.5 1.5H4A1.5 1.5 0 0 1 2.5 15V5" +
    "A1.5 1.5 0 0 1 4 3.5zM6 7.5l2.5 2.5L6 12.5M10.5 12.5H14",
  changes: "M11 2.5 4 11.5h5.5L9 17.5l7-9h-5.5z",
  table: "M3 4h14v12H3zM3 8h14M8 8v8",
  view: "M2 10c4-7 12-7 16 0c-4 7-12 7-16 0zM10 8a2 2 0 1 0 0 4a2 2 0 0 0 0-4z",
  good: `${CIRCLE}M6.8 10.2l2.2 2.2 4.2-4.6`,
  warning: "M10 3l8 13.5H2zM10 8.5v3.5M10 14.3v.1",
  bad: `${CIRCLE}M7.5 7.5l5 5M12.5 7.5l-5 5`,
  info: `${CIRCLE}M10 9.5v4M10 6.6v.1`,
  theme: `${CIRCLE}M10 2.5v15M10 7l4-3M10 11l6.5-5M10 15l7.4-5.5`,
  history: `${CIRCLE}M10 6v4l2.5 2`,
  leave: "M8 3.5H4v13h4M8.5 10H17M14 6.5l3.5 3.5-3.5 3.5",
  run: "M6 4l10 6-10 6z",
  stop: "M5 5h10v10H5z",
  pause: "M7 4.5v11M13 4.5v11",
  plan: "M3 4.5h8M6 4.5v11h3M6 10h3M12 10h5M12 15.5h5",
  download: "M10 3v9.5M6 9l4 4 4-4M3.5 16.5h13",
  refresh: "M16.5 10a6.5 6.5 0 1 1-2.2-4.9L16.5 7M16.5 3v4h-4",
  previous: "M12 5l-5 5 5 5",
  next: "M8 5l5 5-5 5",
  first: "M14 5l-5 5 5 5M6 5v10",
  last: "M6 5l5 5-5 5M14 5v10",
  up: "M10 15V5M6 9l4-4 4 4",
  down: "M10 5v10M6 11l4 4 4-4",
  plus: "M10 4v12M4 10h12",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  const attributes = { class: "icon", viewBox: "0 0 20 20", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: PATHS[name] }));
}
