// The entry point: the theme, the login, and then the views.

import { openSession, sleep } from "./api.js";
import { fill, html } from "./dom.js";
import { clearHistory, selectHistory } from "./history.js";
import { logo, showLogin } from "./login.js";
import { POLL_INTERVAL_MS, monitor } from "./monitor.js";
import { Shell } from "./shell.js";
import { button, errorNotice, iconButton } from "./widgets.js";

const THEME_KEY = "ringlite.theme";

/**
 * Applies the stored theme, after storing a new one. An empty one follows the system.
 * @param {string} [theme]
 */
function applyTheme(theme) {
  try {
    if (theme !== undefined) localStorage.setItem(THEME_KEY, theme);
    theme ??= localStorage.getItem(THEME_KEY) ?? "";
  } catch {
    // If storage is blocked, the choice lasts until the page is reloaded.
  }
  document.documentElement.style.colorScheme = theme ?? "";
}

function toggleTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  applyTheme(document.documentElement.style.colorScheme === other ? "" : other);
}

/** Reloading discards the password, and all data that the user has seen. */
function logOut() {
  clearHistory();
  history.replaceState(null, "", "/");
  location.reload();
}

/** A user who needs no password can still log in as another. */
function switchUser() {
  history.replaceState(null, "", "#login");
  location.reload();
}

async function start() {
  applyTheme();
  let session = await openSession();
  const needsLogin = session.has_users && (session.user === null || location.hash === "#login");
  if (location.hash === "#login") history.replaceState(null, "", "/");
  if (needsLogin) session = await showLogin();
  selectHistory(session.user ?? "");
  await monitor.refresh();
  const name = session.has_users ? session.user : "No authentication";
  const account = html(
    "div",
    "account",
    html("span", { title: name ?? undefined }, name),
    iconButton("theme", "Switch between light and dark", toggleTheme),
    needsLogin && iconButton("leave", "Log out", logOut),
    session.has_users && !needsLogin && iconButton("leave", "Log in as another user", switchUser),
  );
  new Shell(account);
  await sleep(POLL_INTERVAL_MS);
  monitor.repeat(() => monitor.refresh());
}

start().catch((error) => {
  const retry = button("Retry", () => location.reload());
  const heading = html("h1", "", "The console cannot start");
  fill(document.body, html("main", "login", logo(), heading, errorNotice(error), retry));
});
