// Counts and deletes all keys that start with a prefix.

import { toDisplay } from '../lib/bytes.js';
import { Dialog, toast } from '../lib/dialogs.js';
import { counted, number } from '../lib/format.js';
import { html, useEffect, useState, useStore } from '../lib/view.js';
import { Notice } from '../lib/widgets.js';
import { deleteKeys, keyPages, pageCounts } from './store.js';

/** A deletion can be stopped after each batch of this size. */
const DELETE_BATCH_KEYS = 200;

/** Counts while `isActive` holds. Returns `{count, isComplete, error}`. */
function useCount(query, isActive) {
  const [state, setState] = useState({ count: 0 });
  useEffect(() => {
    if (!isActive) return undefined;
    const controller = new AbortController();
    let count = 0;
    setState({ count });
    (async () => {
      for await (const keys of pageCounts(query)) {
        if (controller.signal.aborted) return;
        count += keys;
        setState({ count });
      }
      setState({ count, isComplete: true });
    })().catch((error) => setState({ count, error }));
    return () => controller.abort();
  }, [isActive]);
  return state;
}

function describe({ count, isComplete, error }, subject = 'prefix') {
  if (error) return `The keys could not be counted. ${error.message}`;
  return isComplete ? `This ${subject} has ${counted(count, 'key')}.` : `Counting… ${number(count)} so far.`;
}

/**
 * The node visits every key to count it, so counting starts only on request. `revision` is a `Store` that changes with
 * the keys.
 */
export function KeyCount({ query, revision }) {
  const [counting, setCounting] = useState(null);
  const start = () => setCounting({ id: (counting?.id ?? 0) + 1, since: revision.value });
  return html`
    ${counting && html`<${Total} key=${counting.id} query=${query} revision=${revision} since=${counting.since} />${' '}`}
    <button type="button" class="link" onClick=${start}>${counting ? 'Count again' : 'Count all'}</button>`;
}

function Total({ query, revision, since }) {
  const total = useCount(query, true);
  const isOutdated = useStore(revision) !== since;
  if (total.isComplete && isOutdated) return `The count of ${counted(total.count, 'key')} may be out of date.`;
  return describe(total, query.conditions || query.start || query.end ? 'selection' : 'prefix');
}

/** Closing the dialog stops the deletion. After a failure, submitting it again continues. */
export function DeletePrefix({ prefix, onChange }) {
  // `{deleted, all}` while the deletion runs.
  const [progress, setProgress] = useState(null);
  // A delete that has timed out may have been applied, so its key is in doubt until a listing shows whether it remains.
  const [tally] = useState(() => ({ deleted: 0, inDoubt: new Set() }));
  const [controller] = useState(() => new AbortController());
  const total = useCount({ prefix }, progress === null);
  useEffect(() => () => controller.abort(), []);

  const outcome = () => (tally.inDoubt.size ? 'up to ' : '') + counted(tally.deleted + tally.inDoubt.size, 'key');
  async function deleteAll() {
    let deleted = 0;
    const report = () => setProgress({ deleted, all: total.isComplete && Math.max(total.count, deleted) });
    report();
    for await (const keys of keyPages(prefix, DELETE_BATCH_KEYS, controller.signal)) {
      const failures = await deleteKeys(keys);
      const failed = new Set(failures.map(({ key }) => key));
      for (const key of keys) if (!failed.has(key)) tally.inDoubt.delete(key);
      for (const { key, error } of failures) if (error.isInDoubt) tally.inDoubt.add(key);
      deleted += keys.length - failures.length;
      tally.deleted += keys.length - failures.length;
      report();
      if (failures.length) throw failures[0].error;
    }
  }
  async function run() {
    try {
      await deleteAll();
    } catch (error) {
      setProgress(null);
      throw new Error(`The deletion failed after ${outcome()}. ${error.message}`);
    } finally {
      onChange();
    }
    if (controller.signal.aborted) toast(`Stopped after deleting ${outcome()}`, 'warning');
    else toast(`Deleted ${counted(tally.deleted + tally.inDoubt.size, 'key')}`);
  }
  const { deleted, all } = progress ?? {};
  return html`
    <${Dialog} title="Delete this prefix?" action="Delete" kind="danger" stopLabel="Stop" onSubmit=${run}>
      <p>All keys that start with <code>${toDisplay(prefix)}</code> will be deleted. This cannot be undone.</p>
      ${!prefix.endsWith('/') && html`
        <${Notice} tone="warning">The prefix does not end with a slash, so it also covers longer names.<//>`}
      <p role="status">
        ${progress ? `Deleted ${number(deleted)} ${all ? `of ${number(all)}` : 'so far'}.` : describe(total)}
      </p>
      ${progress && html`<progress aria-label="Deletion" ...${all && { value: deleted / all }} />`}
    <//>`;
}
