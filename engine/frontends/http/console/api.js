// Requests to the node that serves the page. The password is kept only in this module.

/** @typedef {{has_users: boolean, user: string | null, error: string | null}} Session */

/** @type {string | null} */
let authorization = null;

/**
 * With "omit", the browser never shows its own password prompt.
 * @type {RequestCredentials}
 */
let credentials = "omit";

/** A request that has failed as a whole. */
export class RequestError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if there was no response.
   */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/**
 * Sends a request, and throws unless its status is 200.
 * @param {string} path
 * @param {object} options
 * @param {string} [options.method]
 * @param {unknown} [options.body] It becomes JSON.
 * @param {AbortSignal} [options.signal]
 * @param {boolean} [options.mayCreate] Whether the node may create a missing database.
 */
export async function request(path, { method = "GET", body, signal, mayCreate } = {}) {
  const headers = new Headers(mayCreate ? {} : { "X-Ringlite-No-Create": "1" });
  if (authorization) headers.set("Authorization", authorization);
  // Behind a proxy without TLS, only this type shows that a POST is not from a foreign page.
  if (method === "POST") headers.set("Content-Type", "application/json");
  const options = { method, headers, signal, credentials, body: JSON.stringify(body) };
  const response = await fetch(path, { ...options, cache: "no-store" }).catch((error) => {
    throw error.name === "AbortError" ? error : new RequestError("the node does not respond", 0);
  });
  if (response.ok) return response;
  const isJson = response.headers.get("Content-Type")?.startsWith("application/json");
  const message = isJson ? (await response.json()).error : (await response.text()).trim();
  const fallback = response.status === 401 ? "permission denied" : `HTTP status ${response.status}`;
  throw new RequestError(message || fallback, response.status);
}

/** @returns {Promise<Session>} */
export async function readSession() {
  return (await request("/console/session")).json();
}

/** The session without a password. */
export async function openSession() {
  const anonymous = await readSession().catch(() => null);
  if (anonymous && !anonymous.has_users) return anonymous;
  // With "omit", browsers may withhold the client certificate, which a node may also require.
  credentials = "same-origin";
  const certified = await readSession();
  if (anonymous?.user === certified.user) credentials = "omit";
  return certified;
}

/**
 * Checks a password, and uses it for all later requests if it is correct.
 * @param {string} user
 * @param {string} password
 */
export async function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  try {
    const session = await readSession();
    if (session.user !== null && !session.error) return session;
    throw new Error(session.error ?? "wrong user name or password");
  } catch (error) {
    authorization = null;
    throw error;
  }
}

/**
 * Resolves after a time, or earlier if the signal is aborted.
 * @param {number} milliseconds
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(milliseconds, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, milliseconds);
    signal?.addEventListener("abort", finish);
  });
}
