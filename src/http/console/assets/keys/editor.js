// The dialog that creates, edits or uploads a value. Every write is conditional, so it cannot overwrite a change that
// the user has not seen.

import { serverNow } from '../lib/api.js';
import { fromDisplay, fromText, toDisplay, toPercent } from '../lib/bytes.js';
import { Dialog, toast } from '../lib/dialogs.js';
import { counted, DURATION_PATTERN, relative } from '../lib/format.js';
import { indented, isJson, isObjectOrArray } from '../lib/json.js';
import { html, useEffect, useMemo, useRef, useResource, useState } from '../lib/view.js';
import { Button, Choice, Field, Notice } from '../lib/widgets.js';
import { encodingOf, incrementKey, postKey, readKey, writeKey } from './store.js';
import { asText, Value } from './value.js';

const LINE_END = /\r\n?|\n/g;

/** The time to compare two texts grows with the square of the number of added and removed lines. */
const MAX_CHANGED_LINES = 2000;

/** How far `serverNow` can be behind. */
const CLOCK_ERROR_MS = 2000;

/**
 * `entry` is the result of `readKey`, and `sibling` the value to start from. Without them, the dialog creates a key
 * below `prefix`. `source` is `Text` or `File`.
 */
export function Editor({ entry, sibling, prefix, source: initialSource = 'Text', onSaved }) {
  const original = sibling ? editableText(sibling) : '';
  const [source, setSource] = useState(original === null ? 'File' : initialSource);
  // The state of the key that the last attempt found instead of the expected one, and the `lastSeen` of that attempt.
  const [conflict, setConflict] = useState(null);
  const [progress, setProgress] = useState(null);
  const [isGenerated, setGenerated] = useState(false);
  const suggestedName = useRef('');
  const isInCounters = useResource(async () => prefix && (await readKey(prefix)).isCounter, []).data;
  const cancellation = useMemo(() => new AbortController(), []);
  useEffect(() => () => cancellation.abort(), []);
  // The value whose expiry and attributes stay. After a conflict, those of `sibling` are outdated.
  const replaced = conflict ? (conflict.siblings.find(({ id }) => id === sibling?.id) ?? conflict.siblings[0]) : sibling;
  const lastSeen = replaced ?? conflict?.lastSeen;
  // The key has lost its value, and with it the expiry that a write could keep.
  const needsExpiry = Boolean(!replaced && lastSeen?.expires_at);

  async function save(fields) {
    let key = entry?.key ?? fromDisplay(fields.key);
    const { blob, contentType } = source === 'File' ? fileOf(fields) : textOf(fields, original);
    const options = {
      contentType,
      ttl: fields.ttl || undefined,
      original: replaced,
      metadata: lastSeen?.metadata,
      stored: headersAfter(lastSeen, fields.file),
      signal: cancellation.signal,
      onProgress: setProgress,
    };
    try {
      if (isGenerated) key = await postKey(key, blob, options);
      else await writeKey(key, conflict?.key === key ? conflict : entry, blob, options);
    } catch (error) {
      if (error.status === 412 || error.code === 'key_is_lock') {
        const current = await readKey(key);
        if (current.isLock || error.code === 'key_is_lock') {
          setConflict(null);
          throw new Error('Nothing was saved, because the key is a held lock. Use another key.', { cause: error });
        }
        setConflict({ ...current, lastSeen });
        throw new Error(`Nothing was saved, because the key ${entry || conflict ? 'has changed' : 'already exists'}.`);
      }
      if (error.code !== 'wrong_type') throw error;
      if (isGenerated || source === 'File') {
        throw new Error('This key is a counter. Type its name and a whole number.', { cause: error });
      }
      await createCounter(key, fields);
    } finally {
      setProgress(null);
    }
    toast(`Saved ${toDisplay(key)}`);
    onSaved(key);
  }

  function toggleGenerated(event) {
    setGenerated(event.target.checked);
    setConflict(null);
  }

  function suggestKey({
    target: {
      form,
      files: [file],
    },
  }) {
    const { key } = form.elements;
    if (!file || !key || isGenerated) return;
    const isSuggested = key.value.endsWith(suggestedName.current);
    const folder = isSuggested ? key.value.slice(0, key.value.length - suggestedName.current.length) : key.value;
    // A name that the user has typed stays.
    if (folder !== toDisplay(prefix) && !/(^|\/)$/.test(folder)) return;
    suggestedName.current = toDisplay(fromText(file.name));
    key.value = folder + suggestedName.current;
    setConflict(null);
  }

  const keptExpiry = replaced && (replaced.expires_at ? `Keep: ${relative(replaced.expires_at)}` : 'Keep: never');
  return html`
    <${Dialog} title=${entry ? `Edit ${toDisplay(entry.key)}` : 'New key'} size="wide" onSubmit=${save}
      isEdit=${entry?.siblings.length === 1 && !conflict}
      action="Save" overrideLabel=${conflict && 'Overwrite'} stopLabel=${progress !== null && progress < 1 && 'Stop'}>
      ${!entry && html`
        <${Field} label=${isGenerated ? 'Prefix' : 'Key'} name="key" class="mono" required=${!isGenerated}
          defaultValue=${toDisplay(prefix)} onInput=${() => setConflict(null)}
          hint=${'A slash separates folders. Write other bytes as \\xNN.'} />
        <label class="check">
          <input type="checkbox" checked=${isGenerated} onInput=${toggleGenerated} />Append an id that sorts by time
        </label>`}
      ${original !== null && html`
        <div class="actions spread">
          <${Choice} label="Source" options=${['Text', 'File']} value=${source} onChange=${setSource} />
          ${source === 'Text' && html`<${Button} onClick=${indent}>Indent JSON<//>`}
        </div>`}
      <div hidden=${source !== 'Text'}>
        <${Field} label="Value" hint=${isInCounters && 'The keys with this prefix are counters. Enter a whole number.'}>
          <textarea name="text" rows=${conflict || entry?.siblings.length > 1 ? 6 : 12} spellcheck=${false} autofocus=${Boolean(entry)}
            defaultValue=${original ?? ''} />
        <//>
      </div>
      ${source === 'File' && html`<${Field} label="File" name="file" type="file" required onChange=${suggestKey} />`}
      <div class="field-row">
        <${Field} key=${source} label="Content type" name="contentType" placeholder="Automatic" maxlength="255"
          defaultValue=${source === 'Text' ? sibling?.content_type : undefined} />
        <${Field} label="Expires in" name="ttl" pattern="${DURATION_PATTERN}|none" required=${needsExpiry}
          placeholder=${needsExpiry ? 'Required' : (keptExpiry ?? 'Namespace default')}
          hint="For example 30s, 10m, 7d or none." />
      </div>
      ${progress !== null && html`<progress aria-label="Upload" value=${progress} />`}
      ${conflict && html`<${Conflict} current=${conflict} />`}
      ${!conflict && entry?.siblings.length > 1 && html`<${OtherSiblings} entry=${entry} edited=${sibling} />`}
    <//>`;
}

/** A counter has no conditional writes. If two users create it at the same moment, their numbers add up. */
async function createCounter(key, { text, ttl }) {
  if (!/^\s*-?\d{1,15}\s*$/.test(text)) throw new Error('This key is a counter. Enter a whole number of up to 15 digits.');
  if ((await readKey(key)).siblings.length) throw new Error('Nothing was saved, because the counter already exists.');
  await incrementKey(key, Number(text), ttl || undefined);
}

const editableText = (sibling) => (encodingOf(sibling) ? null : asText(sibling.bytes));

/** Returns the stored headers for the text or `file` that replaces `sibling`. */
function headersAfter(sibling, file) {
  const headers = { ...sibling?.headers };
  // The new text or file is not encoded.
  delete headers['content-encoding'];
  const [, type] = /^([^;]*);.*\bfilename\*?\s*=/i.exec(headers['content-disposition'] ?? '') ?? [];
  if (file && type) {
    // A header is ASCII, so other names need the encoding of RFC 8187.
    const isPlain = /^[\w .()-]+$/.test(file.name);
    const name = isPlain ? `filename="${file.name}"` : `filename*=UTF-8''${toPercent(fromText(file.name))}`;
    headers['content-disposition'] = `${type}; ${name}`;
  }
  return headers;
}

/** Shows the values that saving discards, below a warning. */
const Discarded = ({ entryKey, siblings, children }) => html`
  <${Notice} tone="warning">${children}<//>
  ${siblings.map((sibling) => html`<${Value} key=${sibling.id} entryKey=${entryKey} sibling=${sibling} />`)}`;

function OtherSiblings({ entry: { key, siblings }, edited }) {
  const others = siblings.filter((sibling) => sibling !== edited);
  return html`
    <${Discarded} entryKey=${key} siblings=${others}>
      Saving also discards ${counted(others.length, 'other sibling')}, shown below. Copy what you want to keep.
    <//>`;
}

function Conflict({ current: { key, siblings, lastSeen } }) {
  let text = 'The key now contains the following. Overwrite replaces it with your value, and keeps its expiry and metadata.';
  if (siblings.length === 0) {
    const hasExpired = Date.parse(lastSeen?.expires_at) <= serverNow() + CLOCK_ERROR_MS;
    text = `The key ${hasExpired ? 'has expired' : 'was deleted or has expired'}. Overwrite creates it again.`;
    if (lastSeen?.expires_at) text += ' First enter when it expires, or none to keep it forever.';
  }
  return html`<${Discarded} entryKey=${key} siblings=${siblings}>${text}<//>`;
}

function indent(event) {
  const area = event.currentTarget.form.elements.text;
  if (isJson(area.value))
    area.value = indented(area.value)
      .map(({ text }) => text)
      .join('');
  else toast('The value is not valid JSON.', 'warning');
}

function fileOf({ file, contentType }) {
  return { blob: file, contentType: contentType || file.type || 'application/octet-stream' };
}

function textOf({ text, contentType }, original) {
  const content = withLineEndsOf(original, text);
  if (/^application\/json\b/i.test(contentType) && content !== original && !isJson(content)) {
    throw new Error('The value is not valid JSON. Correct it, or change the content type.');
  }
  const detected = isObjectOrArray(content) ? 'application/json' : 'text/plain; charset=utf-8';
  return { blob: new Blob([content]), contentType: contentType || detected };
}

/**
 * A text area converts all line ends. This gives each line the end that it has in `original`, and each changed line
 * the end of the line that was in its place.
 * @param {string} original
 * @param {string} edited
 * @returns {string}
 */
function withLineEndsOf(original, edited) {
  const ends = original.match(LINE_END) ?? ['\n'];
  const lines = edited.split(LINE_END);
  if (new Set(ends).size === 1) return lines.join(ends[0]);
  const origins = unchangedLines(original.split(LINE_END), lines);
  const parts = [];
  let origin = -1;
  let end = '';
  for (const [index, line] of lines.slice(0, -1).entries()) {
    origin = origins.get(index) ?? origin + 1;
    // After a CR, an empty line with an LF would become part of a CRLF.
    const followsCr = line === '' && end === '\r';
    end = ends[origin] ?? ends.at(-1);
    if (followsCr && end === '\n') end = '\r\n';
    parts.push(line, end);
  }
  return parts.join('') + lines.at(-1);
}

/**
 * Maps the index of each unchanged line in `after` to its index in `before`, with Myers' diff algorithm.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Map<number, number>}
 */
function unchangedLines(before, after) {
  // For each `shift` between the two indexes, the run of equal lines that ends furthest in `before`.
  const runs = new Map([[1, { end: 0 }]]);
  for (let changes = 0; changes <= MAX_CHANGED_LINES; changes++) {
    for (let shift = -changes; shift <= changes; shift += 2) {
      const isAddition = shift === -changes || (shift !== changes && runs.get(shift - 1).end < runs.get(shift + 1).end);
      const previous = runs.get(isAddition ? shift + 1 : shift - 1);
      const start = isAddition ? previous.end : previous.end + 1;
      let end = start;
      while (end < before.length && before[end] === after[end - shift]) end++;
      runs.set(shift, { start, end, shift, previous });
      if (end < before.length || end - shift < after.length) continue;
      const origins = new Map();
      for (let run = runs.get(shift); run.previous; run = run.previous) {
        for (let index = run.start; index < run.end; index++) origins.set(index - run.shift, index);
      }
      return origins;
    }
  }
  throw new Error('The value has mixed line ends, and too many lines have changed to keep them. Upload it as a file.');
}
