// Requests to the node that served the page, and the user's session.

import { fromPercent, fromText } from './bytes.js';
import { Store } from './view.js';
import { reworded } from './wording.js';

const BASE = new URL('..', location.href).href;
const DEFAULT_TIMEOUT_MS = 60_000;
const STORAGE_KEY = `dunlin-authorization ${BASE}`;
const ROLES = ['metrics', 'read', 'write', 'admin'];

/** `{caller}` with the response of `/whoami`, or `{needsLogin, error}`, or `{}` until the node has responded. */
export const session = new Store({});

let authorization = sessionStorage.getItem(STORAGE_KEY);
let clockOffsetMs = 0;

/** The id in the first response. The page uses no other cluster until it is reloaded. */
let clusterId = null;

/** An error response. `status` is 0 if the node did not respond. With `isInDoubt`, a write may have been applied. */
export class ApiError extends Error {
  constructor({ status = 0, code, detail, title, in_doubt: isInDoubt = status === 0 }) {
    const message = reworded(detail || title || `the server responded with status ${status}`);
    super(message[0].toUpperCase() + message.slice(1).replace(/\.?$/, '.'));
    Object.assign(this, { status, code, isInDoubt });
  }
}

export const urlOf = (path) => BASE + path;
export const sendsCredentials = () => authorization !== null;

/** Returns the node's time in milliseconds, to within about a second. The browser's clock may be wrong. */
export const serverNow = () => Date.now() + clockOffsetMs;

/** `X-Requested-With` makes the node omit the `Basic` challenge, which would open the browser's login dialog. */
const commonHeaders = () => ({
  'X-Requested-With': 'console',
  ...(authorization && { Authorization: authorization }),
  ...(clusterId && { 'Dunlin-Cluster': clusterId }),
});

function noResponse(method, explanation = '') {
  const outcome = method === 'GET' || method === 'HEAD' ? '' : ' The change may or may not have been made.';
  return new ApiError({ detail: `The node did not respond.${explanation}${outcome}` });
}

/** Returns an error unless the response is from a node of the page's cluster. `header` returns one of its headers. */
function originError(method, status, header) {
  const found = header('Dunlin-Cluster');
  if (!found) return noResponse(method, ` A proxy or server sent status ${status}.`);
  clusterId ??= found;
  if (found === clusterId) return null;
  return new ApiError({
    status: 421,
    code: 'wrong_cluster',
    detail: `This address now leads to cluster ${found} instead of ${clusterId}. Reload the page to use that cluster.`,
  });
}

function errorOf(status, body, sentAuthorization) {
  let problem = {};
  try {
    problem = JSON.parse(body);
  } catch {
    // A HEAD response has no body.
  }
  const error = new ApiError({ ...problem, status });
  if (status === 401 && (sentAuthorization ?? null) === authorization) {
    const hadCredentials = sendsCredentials();
    setAuthorization(null);
    session.set({ needsLogin: true, error: hadCredentials ? error : undefined });
  }
  return error;
}

/** Returns the `Response`. Throws an `ApiError` unless its status is a success or is listed in `accept`. */
export async function request(method, path, { headers, body, signal, accept = [] } = {}) {
  // A browser would drop the segment, and so turn the namespace `.` into the namespace of all keys.
  if (/\/\.\.?$/.test(path)) throw new ApiError({ detail: 'A browser cannot send this name. Use the command line.' });
  headers = { ...commonHeaders(), ...headers };
  signal ??= AbortSignal.timeout(DEFAULT_TIMEOUT_MS);
  const response = await fetch(urlOf(path), { method, headers, body, signal, cache: 'no-store' }).catch(() => {
    throw noResponse(method);
  });
  const error = originError(method, response.status, (name) => response.headers.get(name));
  if (error) throw error;
  const date = Date.parse(response.headers.get('Date'));
  // The header has whole seconds, so a small difference is only rounding.
  if (date) clockOffsetMs = Math.abs(date - Date.now()) > 2000 ? date - Date.now() : 0;
  if (response.ok || accept.includes(response.status)) return response;
  throw errorOf(response.status, await response.text(), headers.Authorization);
}

export const get = async (path, options) => (await request('GET', path, options)).json();

/** The headers of a request that must not overwrite what another admin has created. */
export const IF_ABSENT = { 'If-None-Match': '*' };

/** Sends `body` as JSON, and returns the JSON response, if any. */
export async function send(method, path, body, furtherHeaders) {
  const headers = { 'Content-Type': 'application/json', ...furtherHeaders };
  const response = await request(method, path, { headers, body: body && JSON.stringify(body) });
  return response.status === 204 ? undefined : response.json();
}

/** Sends a `Blob`, and returns the text of the response. It reports the sent fraction, which `fetch` cannot do. */
export function upload(method, path, blob, { headers, signal, onProgress }) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const xhr = new XMLHttpRequest();
    // The browser would add its own `Cache-Control` to a conditional write, and the node would store that.
    headers = { ...commonHeaders(), 'cache-control': '', ...headers };
    xhr.open(method, urlOf(path));
    for (const [name, value] of Object.entries(headers)) xhr.setRequestHeader(name, value);
    xhr.upload.onprogress = (event) => onProgress?.(event.loaded / event.total);
    // Sending may take any time, but the wait for the response is limited.
    xhr.upload.onload = () => {
      onProgress?.(1);
      setTimeout(() => xhr.abort(), DEFAULT_TIMEOUT_MS);
    };
    xhr.onerror = xhr.onabort = () => reject(signal?.aborted ? new Error('The upload was stopped.') : noResponse(method));
    xhr.onload = () => {
      const error = originError(method, xhr.status, (name) => xhr.getResponseHeader(name));
      if (error) reject(error);
      else if (xhr.status < 300) resolve(xhr.responseText);
      else reject(errorOf(xhr.status, xhr.responseText, headers.Authorization));
    };
    signal?.addEventListener('abort', () => xhr.abort());
    onProgress?.(0);
    xhr.send(blob);
  });
}

function setAuthorization(value) {
  authorization = value;
  if (value === null) sessionStorage.removeItem(STORAGE_KEY);
  else sessionStorage.setItem(STORAGE_KEY, value);
}

/** Reads the caller's current permissions. */
export async function refreshSession() {
  const sent = authorization;
  try {
    const caller = await get('whoami');
    if (sent === authorization) session.set({ caller });
  } catch (error) {
    // A 401 has already ended the session. After other errors, the known permissions remain the best guess.
    if (error.status !== 401 && !session.value.caller) session.set({ error });
  }
}

/** Signs in with `{token}` or `{name, password}`. Throws if the node rejects them. */
export async function signIn({ token, name, password }) {
  const value = token ? `Bearer ${fromText(token.trim())}` : `Basic ${btoa(fromText(`${name}:${password}`))}`;
  const caller = await get('whoami', { headers: { Authorization: value } });
  setAuthorization(value);
  session.set({ caller });
}

export function signOut() {
  setAuthorization(null);
  // Reloading removes the keys and values from the page's memory.
  location.replace(location.pathname);
}

export const isAnonymous = () => session.value.caller?.name === 'anonymous';

/** Returns the key prefixes for which the user has `role`. */
export function prefixesWith(role) {
  const grants = (session.value.caller?.grants ?? []).filter(
    (grant) => ROLES.indexOf(grant.role) >= ROLES.indexOf(role),
  );
  return grants.map((grant) => fromPercent(grant.prefix ?? ''));
}

/** Decides only which controls are shown. The node checks every request. */
export const can = (role, key = '') => prefixesWith(role).some((prefix) => key.startsWith(prefix));
