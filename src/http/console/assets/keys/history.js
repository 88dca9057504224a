// The changes of one key, if its namespace has a history.

import { ApiError, get } from '../lib/api.js';
import { fromField, fromText, toDisplay } from '../lib/bytes.js';
import { dateAndTime, size } from '../lib/format.js';
import { queryOf } from '../lib/route.js';
import { html, useEffect, useResource, useState } from '../lib/view.js';
import { Badge, Button, Card, Loaded, Notice } from '../lib/widgets.js';
import { asText, Value } from './value.js';

/**
 * @typedef {object} Change The fields of the API that are shown, and the position among the changes that were read.
 * @property {number} number
 * @property {'put' | 'delete' | 'expire'} kind
 * @property {string} time
 * @property {number} revision
 * @property {string} [caller]
 * @property {number} [size]
 * @property {string} [bytes] The value, unless there is none or the history does not keep it.
 *
 * @typedef {{changes: Change[], count: number, next: string, more: boolean}} History
 */

const MAX_SHOWN_CHANGES = 100;
const PAGE_CHANGES = 1000;

/** The most requests of one load. The API starts at the oldest change, and a busy key can have millions. */
const MAX_PAGE_REQUESTS = 10;

const MAX_SUMMARY_CHARACTERS = 120;
const TONES = { put: 'info', delete: 'danger', expire: 'warning' };

/**
 * Adds the further changes to `known`, and keeps the newest ones. Returns null if the key has no history.
 * @param {string} key
 * @param {History | null} [known]
 * @returns {Promise<History | null>}
 */
async function readHistory(key, known) {
  let { changes, count, next, more } = known ?? { changes: [], count: 0, next: '', more: true };
  try {
    for (let requests = 0; requests === 0 || (more && requests < MAX_PAGE_REQUESTS); requests++) {
      const page = await get(`changes${queryOf({ key, cursor: next, limit: PAGE_CHANGES })}`);
      /** @type {Change[]} */
      const added = page.changes.slice(-MAX_SHOWN_CHANGES);
      count += page.changes.length;
      const first = count - added.length;
      const decoded = added.map((each, index) => ({ ...each, number: first + index, bytes: fromField(each, 'value') }));
      changes = [...changes, ...decoded].slice(-MAX_SHOWN_CHANGES);
      ({ next, more } = page);
    }
  } catch (error) {
    const code = error instanceof ApiError && 'code' in error && error.code;
    if (code === 'no_history') return null;
    if (code === 'history_gone' && known) return readHistory(key);
    throw error;
  }
  return { changes, count, next, more };
}

/** @param {{entry: {key: string}}} properties `entry` is the result of `readKey`, which each live update replaces. */
export function KeyHistory({ entry }) {
  const resource = useResource((/** @type {History | null} */ known) => readHistory(entry.key, known), [entry.key]);
  useEffect(() => {
    if (resource.data !== null) resource.reload();
  }, [entry]);
  if (!resource.data && !resource.error) return null;
  const list = (/** @type {History | null} */ history) =>
    history && html`<${Changes} history=${history} onMore=${resource.reload} />`;
  return html`<${Card} title="History"><${Loaded} resource=${resource}>${list}<//><//>`;
}

/** @param {{history: History, onMore: () => void}} properties */
function Changes({ history: { changes, count, more }, onMore }) {
  const rows = [...changes].reverse().map((change) => html`<${ChangeRow} key=${change.number} change=${change} />`);
  return html`
    <div class="card-body">
      ${more && html`
        <${Notice} tone="info">Newer changes may be missing. <${Button} onClick=${onMore}>Read on<//><//>`}
      ${count === 0 && !more && html`<p class="muted">The history has no changes of this key.</p>`}
      <ol class="history">${rows}</ol>
      ${count > changes.length && html`
        <p class="muted">To see older changes, run <code>dunlin history</code>.</p>`}
    </div>`;
}

/** @param {{change: Change}} properties */
function ChangeRow({ change }) {
  const [isOpen, setOpen] = useState(false);
  const { kind, time, revision, caller, bytes } = change;
  return html`
    <li>
      <div class="actions">
        <${Badge} tone=${TONES[kind]}>${kind}<//>
        <time datetime=${time} title=${time}>${dateAndTime(time)}</time>
        ${caller && html`<b>${toDisplay(fromText(caller))}</b>`}
        <small>Revision ${revision}</small>
      </div>
      ${kind === 'put' && bytes === undefined && html`
        <p class="muted">The history does not keep this value of ${size(change.size)}.</p>`}
      ${bytes !== undefined && html`
        <details onToggle=${(/** @type {{target: HTMLDetailsElement}} */ event) => setOpen(event.target.open)}>
          <summary class="mono">${summaryOf(bytes)}</summary>
          ${isOpen && html`<${Value} sibling=${change} />`}
        </details>`}
    </li>`;
}

/** @param {string} bytes */
function summaryOf(bytes) {
  const text = asText(bytes);
  if (!text) return bytes ? `${size(bytes.length)} of binary data` : 'Empty';
  const start = text.slice(0, MAX_SUMMARY_CHARACTERS).replace(/\s+/g, ' ').trim();
  return toDisplay(fromText(start)) + (text.length > MAX_SUMMARY_CHARACTERS ? '…' : '');
}
