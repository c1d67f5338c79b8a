// The login form.

import { logIn } from "./api.js";
import { fill, html } from "./dom.js";
import { errorNotice, setEnabled } from "./widgets.js";

/** @import { Session } from "./api.js" */

export function logo() {
  return html("img", { class: "logo", src: "/console/icon.svg", alt: "" });
}

/**
 * Shows the form until a login succeeds.
 * @returns {Promise<Session>}
 */
export function showLogin() {
  const plain = { autocapitalize: "off", spellcheck: "false", required: true };
  const user = html("input", { name: "user", autocomplete: "username", ...plain });
  const secret = { name: "password", type: "password", autocomplete: "current-password" };
  const password = html("input", { ...secret, required: true });
  const submit = html("button", { type: "submit", class: "button primary" }, "Log in");
  const problem = html("div", "stack");
  const form = html(
    "form",
    "card",
    html("label", "", "User", user),
    html("label", "", "Password", password),
    problem,
    submit,
  );
  const heading = [html("h1", "", "Log in to Ringlite"), html("p", "", location.host)];
  const hint = html(
    "p",
    "hint",
    "The password stays in memory until you leave or reload the page.",
  );
  fill(document.body, html("main", "login", logo(), ...heading, form, hint));
  document.title = "Log in · Ringlite";
  user.focus();
  return new Promise((resolve) => {
    form.addEventListener("submit", async (event) => {
      event.preventDefault();
      if (submit.ariaDisabled === "true") return;
      setEnabled(submit, false);
      fill(problem);
      try {
        resolve(await logIn(user.value, password.value));
      } catch (error) {
        fill(problem, errorNotice(error));
        password.select();
      }
      setEnabled(submit, true);
    });
  });
}
