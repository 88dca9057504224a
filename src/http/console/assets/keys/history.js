// The changes of one key or of a prefix, if its namespace has a history.

import { ApiError, send } from '../lib/api.js';
import { fromField, fromText, toDisplay } from '../lib/bytes.js';
import { dateAndTime, size } from '../lib/format.js';
import { link, queryOf } from '../lib/route.js';
import { html, useEffect, useMemo, useResource, useState, useStore } from '../lib/view.js';
import { Badge, Button, Card, Empty, Loaded, Notice } from '../lib/widgets.js';
import { isLock } from './store.js';
import { asText, Value } from './value.js';

/**
 * @typedef {object} Recorded A value in a change.
 * @property {number} [size]
 * @property {string} [content_type]
 * @property {string} [expires_at]
 *
 * @typedef {object} Change The fields of the API that are shown, and the position among the changes that were read.
 * @property {number} number
 * @property {'put' | 'delete' | 'expire'} kind
 * @property {string} time
 * @property {number} revision
 * @property {string} [caller]
 * @property {boolean} [touched]
 * @property {Recorded} [previous]
 *
 * @typedef {{key: string} | {prefix: string}} Scope
 * @typedef {{changes: (Change & Recorded)[], count: number, next: string, more: boolean}} History
 */

const MAX_SHOWN_CHANGES = 100;
const PAGE_CHANGES = 1000;

/** The most requests of one load. The API starts at the oldest change, and a busy key can have millions. */
const MAX_PAGE_REQUESTS = 10;

const MAX_SUMMARY_CHARACTERS = 120;
const TONES = { put: 'info', touch: '', delete: 'danger', expire: 'warning' };

/**
 * Adds the further changes to `known`, and keeps the newest ones. Returns null if the keys have no history.
 * @param {Scope} scope
 * @param {History | null} [known]
 * @returns {Promise<History | null>}
 */
async function readHistory(scope, known) {
  let { changes, count, next, more } = known ?? { changes: [], count: 0, next: '', more: true };
  try {
    for (let requests = 0; requests === 0 || (more && requests < MAX_PAGE_REQUESTS); requests++) {
      const page = await send('POST', `changes${queryOf({ ...scope, limit: PAGE_CHANGES })}`, { cursor: next });
      /** @type {Change[]} */
      const added = page.changes.slice(-MAX_SHOWN_CHANGES);
      count += page.changes.length;
      const first = count - added.length;
      const numbered = added.map((each, index) => ({ ...each, number: first + index }));
      changes = [...changes, ...numbered].slice(-MAX_SHOWN_CHANGES);
      ({ next, more } = page);
    }
  } catch (error) {
    const code = error instanceof ApiError && 'code' in error && error.code;
    if (code === 'no_history') return null;
    if (code === 'history_gone' && known) return readHistory(scope);
    throw error;
  }
  return { changes, count, next, more };
}

/**
 * @param {Scope} scope
 * @param {unknown} version Changes whenever the keys may have changed.
 */
function useHistory(scope, version) {
  const resource = useResource((/** @type {History | null} */ known) => readHistory(scope, known), Object.values(scope));
  useEffect(() => {
    if (resource.data !== null) resource.reload();
  }, [version]);
  return resource;
}

/** @param {{entry: {key: string}}} properties `entry` is the result of `readKey`, which each live update replaces. */
export function KeyHistory({ entry }) {
  const resource = useHistory({ key: entry.key }, entry);
  if (!resource.data && !resource.error) return null;
  const list = (/** @type {History | null} */ history) =>
    history && html`<${Changes} history=${history} onMore=${resource.reload} />`;
  return html`<${Card} title="History"><${Loaded} resource=${resource}>${list}<//><//>`;
}

/**
 * Also leads to the keys that no listing shows, because they were deleted or have expired.
 * @param {{prefix: string, revision: import('../lib/view.js').Store}} properties `revision` changes with the keys.
 */
export function PrefixHistory({ prefix, revision }) {
  const resource = useHistory({ prefix }, useStore(revision));
  const list = (/** @type {History | null} */ history) =>
    history
      ? html`<${Changes} history=${history} prefix=${prefix} onMore=${resource.reload} />`
      : html`
        <${Empty} icon="info" title="This prefix has no history">
          Go to the prefix of a namespace that has one. An admin can turn it on for a strong namespace.
        <//>`;
  return html`<${Card} title="History"><${Loaded} resource=${resource}>${list}<//><//>`;
}

/** @param {{history: History, prefix?: string, onMore: () => void}} properties With `prefix`, rows name their key. */
function Changes({ history: { changes, count, more }, prefix, onMore }) {
  const keys = changes.map((change) => fromField(change, 'key'));
  const rows = changes.map((change, index) => {
    const key = keys[index];
    const heading = prefix !== undefined && html`<a class="mono" href=${link('keys', { prefix, key })}>${toDisplay(key)}</a>`;
    // Otherwise an earlier row has that value.
    const previous = keys.indexOf(key) === index && change.previous;
    return html`<${ChangeRow} key=${change.number} change=${change} heading=${heading} previous=${previous} />`;
  });
  const command = prefix === undefined ? 'dunlin history' : 'dunlin changes';
  return html`
    <div class="card-body">
      ${more && html`
        <${Notice} tone="info">Newer changes may be missing. <${Button} onClick=${onMore}>Read on<//><//>`}
      ${count === 0 && !more && html`
        <p class="muted">The history has no changes of this ${prefix === undefined ? 'key' : 'prefix'}.</p>`}
      <ol class="history">${rows.reverse()}</ol>
      ${count > changes.length && html`<p class="muted">To see older changes, run <code>${command}</code>.</p>`}
    </div>`;
}

/** @param {{change: Change & Recorded, heading: unknown, previous?: Recorded}} properties */
function ChangeRow({ change, heading, previous }) {
  const { time, revision, caller } = change;
  const kind = change.touched ? 'touch' : change.kind;
  const { content_type } = change.kind === 'put' ? change : (change.previous ?? {});
  return html`
    <li>
      <div class="actions">
        <${Badge} tone=${TONES[kind]}>${kind}<//>
        ${isLock({ content_type, revision }) && html`<${Badge} tone="info">Lock<//>`}
        ${heading}
        <time datetime=${time} title=${time}>${dateAndTime(time)}</time>
        ${caller && html`<b>${toDisplay(fromText(caller))}</b>`}
        <small>Revision ${revision}</small>
      </div>
      ${kind === 'touch' && html`<p>Only the expiry changed. ${expiryOf(change)}</p>`}
      ${kind === 'put' && html`<${RecordedValue} value=${change} />`}
      ${previous && html`<div class="previous"><small>Value before</small><${RecordedValue} value=${previous} /></div>`}
    </li>`;
}

/** @param {Recorded} value */
const expiryOf = ({ expires_at }) => (expires_at ? `Expires ${dateAndTime(expires_at)}.` : 'Never expires.');

/** @param {{value: Recorded}} properties */
function RecordedValue({ value }) {
  const [isOpen, setOpen] = useState(false);
  const bytes = useMemo(() => fromField(value, 'value'), [value]);
  return html`
    ${bytes === undefined
      ? html`<p class="muted">The history does not keep this value of ${size(value.size)}.</p>`
      : html`
        <details onToggle=${(/** @type {{target: HTMLDetailsElement}} */ event) => setOpen(event.target.open)}>
          <summary class="mono">${summaryOf(bytes)}</summary>
          ${isOpen && html`<${Value} sibling=${{ ...value, bytes }} />`}
        </details>`}
    ${value.expires_at && html`<small>${expiryOf(value)}</small>`}`;
}

/** @param {string} bytes */
function summaryOf(bytes) {
  const text = asText(bytes);
  if (!text) return bytes ? `${size(bytes.length)} of binary data` : 'Empty';
  const start = text.slice(0, MAX_SUMMARY_CHARACTERS).replace(/\s+/g, ' ').trim();
  return toDisplay(fromText(start)) + (text.length > MAX_SUMMARY_CHARACTERS ? '…' : '');
}
