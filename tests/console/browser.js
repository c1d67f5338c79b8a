// Drives the console in Chromium. The binary is $CHROMIUM.

import assert from "node:assert/strict";
import { X509Certificate, createHash } from "node:crypto";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

import puppeteer from "puppeteer-core";

import { PATIENCE, until } from "../clients/js/nodes.js";

/** @import { Browser, Page } from "puppeteer-core" */

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/**
 * @param {string} certificate The file of the only certificate that the browser accepts.
 * @param {string} downloadPath
 */
export function launch(certificate, downloadPath) {
  const key = new X509Certificate(readFileSync(certificate)).publicKey;
  const hash = createHash("sha256").update(key.export({ type: "spki", format: "der" }));
  return puppeteer.launch({
    executablePath: process.env.CHROMIUM,
    // With a pipe, the browser exits if the test is killed.
    pipe: true,
    timeout: PATIENCE,
    defaultViewport: { width: 1024, height: 700 },
    downloadBehavior: { policy: "allow", downloadPath },
    args: [
      `--ignore-certificate-errors-spki-list=${hash.digest("base64")}`,
      // The sandbox does not start as root or in most containers.
      "--no-sandbox",
      "--disable-gpu",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
      "--no-proxy-server",
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
      // Animations would only cost CPU time.
      "--force-prefers-reduced-motion",
    ],
  });
}

/** A tab that records its requests and the errors in its log. */
export class Tab {
  /** @type {string[]} */
  errors = [];
  /** @type {Set<string>} */
  origins = new Set();
  /** @type {RegExp | null} Errors that the current test provokes. */
  expectedErrors = null;

  /** @param {Page} page */
  constructor(page) {
    this.page = page;
    page.setDefaultTimeout(PATIENCE);
    page.on("console", (message) => {
      if (["error", "warn"].includes(message.type())) this.errors.push(message.text());
    });
    page.on("pageerror", (error) => this.errors.push(String(error)));
    page.on("request", (request) => this.origins.add(new URL(request.url()).origin));
  }

  /** @param {Browser} browser */
  static async open(browser) {
    return new Tab((await browser.pages())[0]);
  }

  /** Returns the unexpected errors and the origins since the last call, and closes any dialog. */
  async finishTest() {
    await this.page.evaluate(() => document.querySelector("dialog")?.close());
    await this.releaseResponses();
    // On a loaded machine, the cluster may be without a leader for a moment in any test.
    const errors = this.errors
      .splice(0)
      .filter((text) => !/status of 503/.test(text) && !this.expectedErrors?.test(text));
    const origins = [...this.origins];
    this.origins.clear();
    this.expectedErrors = null;
    return { errors, origins };
  }

  /**
   * Withholds responses from the page, until `releaseResponses`.
   * @param {string} text A part of the path or the body of their requests.
   */
  async holdResponses(text) {
    await this.page.evaluate((part) => {
      const original = fetch;
      const released = new Promise((resolve) =>
        addEventListener("release", resolve, { once: true }),
      );
      addEventListener("release", () => (window.fetch = original), { once: true });
      document.body.dataset.held = "0";
      window.fetch = async (path, options) => {
        const response = await original(path, options);
        if (!`${path} ${options?.body}`.includes(part)) return response;
        document.body.dataset.held = String(Number(document.body.dataset.held) + 1);
        return released.then(() => response);
      };
    }, text);
  }

  /** Waits until a response is withheld, and returns how many are. */
  heldResponses() {
    const count = () => this.page.evaluate(() => Number(document.body.dataset.held));
    return until("a response is withheld", count);
  }

  async releaseResponses() {
    await this.page.evaluate(() => dispatchEvent(new Event("release")));
  }

  /** @param {string} selector */
  texts(selector) {
    return this.page.evaluate(
      (all) => Array.from(document.querySelectorAll(all), (element) => element.textContent ?? ""),
      selector,
    );
  }

  /**
   * Waits until an element has this text, or matches this pattern.
   * @param {string} selector
   * @param {string | RegExp} wanted
   */
  async see(selector, wanted) {
    await until(`${selector} shows ${wanted}`, async () => {
      const texts = await this.texts(selector);
      /** @param {string} text */
      const matches = (text) => (wanted instanceof RegExp ? wanted.test(text) : text === wanted);
      if (texts.some(matches)) return true;
      throw new Error(`found ${JSON.stringify(texts)}, and ${await this.texts(".notice")}`);
    });
  }

  /**
   * Waits until the elements have exactly these texts.
   * @param {string} selector
   * @param {string[]} wanted
   */
  async seeAll(selector, wanted) {
    await until(`${selector} shows ${wanted}`, async () => {
      assert.deepEqual(await this.texts(selector), wanted);
      return true;
    });
  }

  /**
   * Focuses and activates the button or link with this label. A dialog hides all others. It is one
   * step, so that the page cannot change in between.
   * @param {string} label
   */
  async press(label) {
    /** @param {string} wanted */
    const activate = (wanted) => {
      const scope = document.querySelector("dialog") ?? document;
      const controls = [...scope.querySelectorAll("button"), ...scope.querySelectorAll("a")];
      const control = controls
        .filter((at) => at.checkVisibility() && at.ariaDisabled !== "true")
        .find((at) => (at.ariaLabel ?? at.textContent) === wanted);
      control?.focus();
      if (document.activeElement !== control) return false;
      control.click();
      return true;
    };
    await until(`"${label}" is pressed`, () => this.page.evaluate(activate, label));
  }

  /**
   * Replaces the text of a field.
   * @param {string} selector
   * @param {string} text
   */
  async type(selector, text) {
    await until(`${selector} exists`, async () => (await this.texts(selector)).length);
    await this.page.evaluate((one) => {
      const field = /** @type {HTMLInputElement} */ (document.querySelector(one));
      field.focus();
      field.select();
    }, selector);
    await this.page.keyboard.sendCharacter(text);
  }

  /**
   * @param {string} user
   * @param {string} password
   */
  async logIn(user, password) {
    await this.type("[name=user]", user);
    await this.type("[name=password]", password);
    await this.page.keyboard.press("Enter");
  }

  /**
   * Reloads the page, and logs in again.
   * @param {string} password
   */
  async reload(password) {
    await this.page.reload();
    await this.logIn("admin", password);
  }

  /**
   * Opens a URL of the console, and waits until the page has routed it.
   * @param {string} view
   * @param {Record<string, string>} parameters
   */
  async visit(view, parameters = {}) {
    const fragment = `#${view}?${new URLSearchParams(parameters)}`;
    await this.page.evaluate(async (hash) => {
      if (location.hash === hash) return;
      location.hash = hash;
      await new Promise((resolve) => addEventListener("hashchange", resolve, { once: true }));
    }, fragment);
  }

  /**
   * Starts SQL in the editor.
   * @param {string} sql
   */
  async run(sql) {
    await this.type("textarea", sql);
    await this.page.keyboard.down("Control");
    await this.page.keyboard.press("Enter");
    await this.page.keyboard.up("Control");
  }

  /**
   * Presses a button, and returns the file that it downloads.
   * @param {string} label
   * @param {string} directory
   * @param {string} name
   */
  async download(label, directory, name) {
    const path = join(directory, name);
    await this.press(label);
    const text = await until(`${name} is saved`, async () => {
      return existsSync(path) && readFileSync(path, "utf8");
    });
    rmSync(path);
    return text;
  }

  /** Checks the current view with axe: narrow and dark, then wide and light. */
  async audit() {
    const { page } = this;
    if (!(await page.evaluate("'axe' in window"))) await page.evaluate(AXE);
    for (const [value, width] of /** @type {const} */ ([
      ["dark", 360],
      ["light", 1024],
    ])) {
      await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value }]);
      await page.setViewport({ width, height: 700 });
      const findings = await page.evaluate(findViolations);
      assert.deepEqual(findings, [], `${value}, ${width} pixels wide`);
    }
  }
}

/** Runs in the page. */
async function findViolations() {
  /** @type {typeof import("axe-core")} */
  const axe = /** @type {any} */ (window).axe;
  // Further rows have the same markup and colours.
  const exclude = ["tbody tr:nth-child(n + 6)", ".feed li:nth-child(n + 6)"];
  const options = { resultTypes: /** @type {["violations"]} */ (["violations"]), preload: false };
  const { violations } = await axe.run({ exclude }, options);
  const findings = violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
  const { scrollWidth, clientWidth } = document.documentElement;
  return scrollWidth > clientWidth ? [...findings, "the page scrolls sideways"] : findings;
}
