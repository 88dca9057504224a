// Reads, writes, lists and watches keys through the HTTP API. Keys and values are byte strings.

import { ApiError, get, request, send, sendsCredentials, serverNow, upload, urlOf } from '../lib/api.js';
import { fromArray, fromField, fromText, toArray, toPercent } from '../lib/bytes.js';
import { queryOf } from '../lib/route.js';

const SIBLINGS_JSON = 'application/vnd.dunlin.siblings+json';
const LOCK_TYPE = 'application/vnd.dunlin.lock';

/** Larger files are streamed with PUT. Smaller values use `/batch`, whose JSON can carry any key and any metadata. */
const MAX_BATCH_VALUE_BYTES = 1 << 20;

const PAGE_KEYS = 200;

/** The timeout for each key of a count or a deletion. One slow key should not end the whole task. */
const BULK_TIMEOUT = '20s';

/** The most requests for one page of a listing. A node may return short or empty pages. */
const MAX_PAGE_REQUESTS = 20;

/** Browsers remove these two keys from a path, however they are escaped. */
export const fitsInPath = (key) => key !== '.' && key !== '..';

/** Returns whether an item of a listing, or a value with its `revision`, is a lock. An eventual key can have its type too. */
export const isLock = ({ content_type, revision }) => Boolean(revision) && content_type === LOCK_TYPE;

const pathOf = (key, parameters = {}) => `kv/${toPercent(key)}${queryOf(parameters)}`;

/**
 * Returns `{key, context, revision, isStrong, isCounter, isLock, siblings}`. A key without a value has no siblings. A
 * sibling has the fields of the API, and its value as `bytes` unless it is too large for the response. A sibling
 * that `context` does not cover has its own `context`.
 */
export async function readKey(key) {
  if (!fitsInPath(key)) return readListed(key);
  const response = await request('GET', pathOf(key), { headers: { Accept: SIBLINGS_JSON } }).catch((error) => {
    if (error.code !== 'key_is_lock') throw error;
  });
  if (!response) return readListed(key);
  const { context, siblings, truncated } = await response.json();
  const isStrong = response.headers.get('Dunlin-Consistency') === 'strong';
  const isCounter = response.headers.get('Dunlin-Type') === 'counter';
  const revision = response.headers.get('Dunlin-Revision');
  // The queue of a lock can be read, but is in no listing.
  if (siblings.some((sibling) => isLock({ ...sibling, revision }))) return readListed(key);
  const entry = { key, context, revision, isStrong, isCounter, siblings: siblings.map(withBytes) };
  return truncated ? withAllContexts(entry) : entry;
}

const withBytes = (sibling) => ({ ...sibling, bytes: fromField(sibling, 'value') });

/** A listing also has the keys that a browser cannot request, and the holders of locks. */
async function readListed(key) {
  const { items } = await get(`kv${queryOf({ prefix: key, limit: 1, values: true })}`);
  const item = items.find((candidate) => fromField(candidate, 'key') === key);
  const siblings = item ? (item.versions ?? [{ ...item, context: undefined }]) : [];
  const isStrong = Boolean(item?.revision);
  const { context, revision } = item ?? {};
  return { key, context, revision, isStrong, isLock: isLock(item ?? {}), siblings: siblings.map(withBytes) };
}

/** The context of a truncated response covers only the included values, so a write with it would keep the others. */
async function withAllContexts(entry) {
  const headers = { 'If-Match': `"${entry.context}"` };
  const head = (parameters) => request('HEAD', pathOf(entry.key, parameters), { headers, accept: [409] });
  const whole = await head();
  if (whole.ok) return { ...entry, context: whole.headers.get('Dunlin-Context') };
  for (const sibling of entry.siblings.filter(({ truncated }) => truncated)) {
    sibling.context = (await head({ sibling: sibling.id })).headers.get('Dunlin-Context');
  }
  return entry;
}

/** Returns the stored `Content-Encoding`. A browser decodes such a value in a response, but `bytes` is not decoded. */
export const encodingOf = (sibling) => sibling.headers?.['content-encoding'];

/** Returns the first `length` bytes of a sibling. */
export async function readStart(key, sibling, length) {
  const headers = { Range: `bytes=0-${length - 1}` };
  const response = await request('GET', pathOf(key, { sibling: sibling.id }), { headers });
  return fromArray(new Uint8Array(await response.arrayBuffer()).subarray(0, length));
}

async function readBlob(key, sibling) {
  if (sibling.bytes !== undefined) return new Blob([toArray(sibling.bytes)]);
  // The transfer of a large value may take longer than the default timeout.
  const { signal } = new AbortController();
  return (await request('GET', pathOf(key, { sibling: sibling.id }), { signal })).blob();
}

export async function download(key, sibling, name) {
  // The file has the decoded content, whatever its size.
  if (encodingOf(sibling) && fitsInPath(key)) sibling = { ...sibling, bytes: undefined };
  const anchor = Object.assign(document.createElement('a'), { download: name });
  if (sibling.bytes === undefined && !sendsCredentials()) {
    // The browser streams a link to disk, but cannot add an `Authorization` header to it.
    // Nor does it check the origin of the response.
    await request('HEAD', pathOf(key, { sibling: sibling.id }));
    anchor.href = urlOf(pathOf(key, { sibling: sibling.id }));
  } else {
    // A blob URL has the origin of the console, so it must not have a type that the browser would render.
    anchor.href = URL.createObjectURL(new Blob([await readBlob(key, sibling)], { type: 'application/octet-stream' }));
    setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
  }
  anchor.click();
}

/** Returns the `ttl` with which a rewritten value keeps the expiry of `sibling`. */
function remainingTtl({ expires_at }) {
  return expires_at ? `${Math.max(Math.ceil((Date.parse(expires_at) - serverNow()) / 1000), 1)}s` : 'none';
}

async function runInBatch(op, key, fields, headers) {
  const {
    results: [result],
  } = await send('POST', 'batch', { ops: [{ op, key_b64: btoa(key), ...fields }] }, headers);
  if (result.status >= 300) throw new ApiError({ ...result.problem, status: result.status });
}

/** The idempotency key of each increment that has not succeeded yet, and so may be repeated. */
const unconfirmedIncrements = new Map();

/**
 * Adds the safe integer `by` to a counter. `ttl` applies only if that creates it. After a failure, a call with the same
 * arguments is a repeat: the two add `by` once.
 */
export async function incrementKey(key, by, ttl) {
  const request = JSON.stringify([key, by, ttl]);
  const id = unconfirmedIncrements.get(request) ?? crypto.getRandomValues(new Uint32Array(4)).join('-');
  unconfirmedIncrements.set(request, id);
  await runInBatch('increment', key, { by, ttl }, { 'Idempotency-Key': id });
  unconfirmedIncrements.delete(request);
}

/**
 * Writes a `Blob`. `base` is the result of `readKey` that the write replaces, or undefined for a new key. Fails with
 * status 412 if the key is no longer in that state. Without `options.ttl`, the value keeps the expiry of the sibling
 * `options.original`.
 */
export async function writeKey(key, base, blob, options) {
  const { ttl, original } = options;
  const putWith = (ttl) => put(key, base, blob, { ...options, ttl });
  if (ttl || !original) {
    await putWith(ttl);
  } else if (base.siblings.length === 1 && base.siblings[0] === original) {
    await putWith('keep');
  } else {
    await putWith(remainingTtl(original));
  }
  await deleteUncovered(key, base?.siblings ?? []);
}

async function put(key, base, blob, { contentType, ttl, metadata = {}, stored, signal, onProgress }) {
  const etag = base?.siblings.length ? `"${base.context}"` : undefined;
  if (blob.size <= MAX_BATCH_VALUE_BYTES) {
    const value = fromArray(new Uint8Array(await blob.arrayBuffer()));
    const condition = etag ? { if_match: etag } : { if_none_match: '*' };
    const attributes = { content_type: contentType, ttl, metadata, headers: stored };
    return runInBatch('put', key, { value_b64: btoa(value), ...attributes, ...condition });
  }
  if (!fitsInPath(key))
    throw new ApiError({ detail: 'A browser cannot send a large value to this key. Use dunlin put.' });
  const headers = { 'Content-Type': contentType, ...(etag ? { 'If-Match': etag } : { 'If-None-Match': '*' }) };
  for (const [name, value] of Object.entries(metadata)) headers[`Dunlin-Meta-${name}`] = fromText(value);
  return upload('PUT', pathOf(key, { ttl }), blob, { headers: { ...stored, ...headers }, signal, onProgress });
}

/** Writes a `Blob` under `prefix` and a UUIDv7, and returns the key. */
export async function postKey(prefix, blob, { contentType, ttl, signal, onProgress }) {
  const headers = { 'Content-Type': contentType };
  if (ttl) headers['Dunlin-TTL'] = ttl;
  const body = await upload('POST', `kv?prefix=${toPercent(prefix)}`, blob, { headers, signal, onProgress });
  return fromField(JSON.parse(body), 'key');
}

/** Deletes the values in a result of `readKey`. Fails with status 412 if the key has changed. */
export async function deleteKey({ key, context, siblings }) {
  await runInBatch('delete', key, { if_match: `"${context}"` });
  await deleteUncovered(key, siblings);
}

async function deleteUncovered(key, siblings) {
  for (const { context } of siblings) if (context) await runInBatch('delete', key, { context });
}

/** Discards all values of `base` except `kept`. Fails with status 412 if the key has changed. */
export async function keepSibling(base, kept) {
  // A value outside the key's context survives a delete, and need not pass through the browser.
  if (kept.context) return deleteKey({ ...base, siblings: base.siblings.filter((sibling) => sibling !== kept) });
  if (kept.bytes === undefined && encodingOf(kept))
    throw new ApiError({ detail: 'A browser cannot copy a large value without decoding it. Use a client library.' });
  const options = { contentType: kept.content_type, original: kept, metadata: kept.metadata };
  return writeKey(base.key, base, await readBlob(base.key, kept), { ...options, stored: kept.headers });
}

/**
 * Returns the `primaries` of a key. For an eventual key, each one that responds to a traced read has the ids of
 * its `versions`.
 */
export async function readReplicas({ key, isStrong }) {
  const placement = await get(`cluster/ring/${toPercent(key)}`);
  const up = placement.primaries.filter((node) => node.up).length;
  if (isStrong || up === 0) return placement;
  const path = pathOf(key, { r: up, sloppy: 'false', explain: 1 });
  const response = await request('HEAD', path, { accept: [404, 409, 503, 504] });
  const { coordinator, replicas = [] } = JSON.parse(response.headers.get('Dunlin-Explain')) ?? {};
  const callTo = (name) => replicas.find((call) => call.node === name && call.kind === 'state');
  const versionsOf = (name) => callTo(callTo(name)?.result === 'same' ? coordinator : name)?.versions;
  return { ...placement, primaries: placement.primaries.map((node) => ({ ...node, versions: versionsOf(node.name) })) };
}

/** Returns the folder below `prefix` that contains `key`, or undefined. A folder ends with a slash. */
export function folderOf(key, prefix) {
  const slash = key.indexOf('/', prefix.length);
  return slash < 0 ? undefined : key.slice(0, slash + 1);
}

/**
 * Yields the pages of `query`, which is `{prefix, start, end, reverse, conditions, orderBy}`. `conditions` is JSON text.
 * `fields` are further parameters.
 */
async function* pagesOf({ prefix, start, end, reverse, conditions, orderBy }, fields) {
  async function fetchPage(keys, others) {
    if (!conditions) return get(`kv${queryOf({ ...keys, ...others })}`);
    const json = { ...others, order_by: orderBy, allow_skipped: true };
    for (const [name, bytes] of Object.entries(keys)) if (bytes) json[`${name}_b64`] = btoa(bytes);
    const body = `${JSON.stringify(json).slice(0, -1)},"where":${conditions}}`;
    return (await request('POST', 'query', { headers: { 'Content-Type': 'application/json' }, body })).json();
  }
  let cursor;
  do {
    // A cursor contains the bounds.
    const keys = cursor ? { prefix } : { prefix, start, end };
    const page = await fetchPage(keys, { ...fields, reverse: reverse || undefined, cursor });
    yield page;
    cursor = page.next;
  } while (cursor);
}

/** Returns `{entries, hasMore, plan, skipped}` with the first keys of `query` and, with a `delimiter`, its folders. */
export async function listKeys(query, pages, delimiter) {
  const entries = [];
  let sent = 0;
  let skipped = 0;
  let page;
  for await (page of pagesOf(query, { limit: PAGE_KEYS, delimiter })) {
    const { items, prefixes = [], prefixes_b64 = [] } = page;
    for (const item of items) entries.push({ ...item, key: fromField(item, 'key'), isLock: isLock(item) });
    for (const key of [...prefixes.map(fromText), ...prefixes_b64.map(atob)]) entries.push({ key, isFolder: true });
    sent++;
    skipped += page.skipped ?? 0;
    if (sent >= pages * MAX_PAGE_REQUESTS || entries.length >= pages * PAGE_KEYS) break;
  }
  if (delimiter) {
    entries.sort((a, b) => (a.key < b.key ? -1 : 1));
    if (query.reverse) entries.reverse();
  }
  return { entries, hasMore: Boolean(page.next), plan: page.plan, skipped };
}

/** Yields the number of keys in each page of `query`. */
export async function* pageCounts(query) {
  for await (const { count } of pagesOf(query, { count: true, timeout: BULK_TIMEOUT })) yield count;
}

/** Yields all keys that start with `prefix`, in pages of up to `limit` keys. Ends early once `signal` is aborted. */
export async function* keyPages(prefix, limit, signal) {
  for await (const { items } of pagesOf({ prefix }, { limit, timeout: BULK_TIMEOUT })) {
    if (signal.aborted) return;
    yield items.map((item) => fromField(item, 'key'));
    if (signal.aborted) return;
  }
}

/** Deletes all values of `keys`. Returns `{key, error}` for each key that may remain. */
export async function deleteKeys(keys) {
  if (keys.length === 0) return [];
  // Because of the condition, every setting of `blind_writes` allows the deletes. 412 means that the key is gone.
  const ops = keys.map((key) => ({ op: 'delete', key_b64: btoa(key), if_match: '*' }));
  try {
    const { results } = await send('POST', `batch?timeout=${BULK_TIMEOUT}`, { ops });
    return results.flatMap(({ problem, status }, index) =>
      status < 300 || status === 412 ? [] : [{ key: keys[index], error: new ApiError({ ...problem, status }) }],
    );
  } catch (error) {
    return keys.map((key) => ({ key, error }));
  }
}

/**
 * Yields the Server-Sent Events for `prefix` as `{type, key}`, until the stream ends or `signal` closes it.
 * `EventSource` is unsuitable, because it cannot send an `Authorization` header.
 */
export async function* watch(prefix, signal) {
  const response = await request('GET', `watch${queryOf({ prefix })}`, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const events = (rest + chunk.value).split('\n\n');
    rest = events.pop();
    for (const event of events) {
      const field = (name) =>
        event
          .split('\n')
          .find((line) => line.startsWith(`${name}:`))
          ?.slice(name.length + 1)
          .trim();
      const type = field('event');
      if (type === 'put' || type === 'delete') yield { type, key: fromField(JSON.parse(field('data')), 'key') };
      else if (type) yield { type };
    }
  }
}
