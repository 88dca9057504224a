// The dialog that creates, edits or uploads a value. Every write is conditional, so it cannot overwrite a change that
// the user has not seen.

import { fromDisplay, fromText, toDisplay } from '../lib/bytes.js';
import { Dialog, toast } from '../lib/dialogs.js';
import { DURATION_PATTERN, relative } from '../lib/format.js';
import { indented, isJson, isObjectOrArray } from '../lib/json.js';
import { html, useEffect, useMemo, useState } from '../lib/view.js';
import { Button, Choice, Field, Notice } from '../lib/widgets.js';
import { encodingOf, postKey, readKey, writeKey } from './store.js';
import { asText, Value } from './value.js';

/**
 * `entry` is the result of `readKey`, and `sibling` the value to start from. Without them, the dialog creates a key
 * below `prefix`. `source` is `Text` or `File`.
 */
export function Editor({ entry, sibling, prefix, source: initialSource = 'Text', onSaved }) {
  const original = sibling ? editableText(sibling) : '';
  const [source, setSource] = useState(original === null ? 'File' : initialSource);
  // The state of the key that the last attempt found instead of the expected one.
  const [conflict, setConflict] = useState(null);
  const [progress, setProgress] = useState(null);
  const [isGenerated, setGenerated] = useState(false);
  const cancellation = useMemo(() => new AbortController(), []);
  useEffect(() => () => cancellation.abort(), []);
  // The value whose expiry and attributes stay. After a conflict, those of `sibling` are outdated.
  const replaced = conflict ? (conflict.siblings.find(({ id }) => id === sibling?.id) ?? conflict.siblings[0]) : sibling;

  async function save(fields) {
    let key = entry?.key ?? fromDisplay(fields.key);
    const { blob, contentType } = source === 'File' ? fileOf(fields) : textOf(fields, original);
    // The text or file that replaces an encoded value is not encoded.
    const { 'content-encoding': _, ...stored } = (replaced ?? sibling)?.headers ?? {};
    const options = {
      contentType,
      ttl: fields.ttl || undefined,
      original: replaced,
      metadata: (replaced ?? sibling)?.metadata,
      stored,
      signal: cancellation.signal,
      onProgress: setProgress,
    };
    try {
      if (isGenerated) key = await postKey(key, blob, options);
      else await writeKey(key, conflict?.key === key ? conflict : entry, blob, options);
    } catch (error) {
      if (error.status !== 412) throw error;
      setConflict(await readKey(key));
      throw new Error(`Nothing was saved, because the key ${entry || conflict ? 'has changed' : 'already exists'}.`);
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
    if (file && !isGenerated && key?.value === toDisplay(prefix ?? '')) key.value += toDisplay(fromText(file.name));
  }

  const keptExpiry = replaced && (replaced.expires_at ? `Keep: ${relative(replaced.expires_at)}` : 'Keep: never');
  return html`
    <${Dialog} title=${entry ? `Edit ${toDisplay(entry.key)}` : 'New key'} size="wide" onSubmit=${save}
      action=${conflict ? 'Overwrite' : 'Save'} kind=${conflict ? 'danger' : 'primary'}>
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
        <${Field} label="Value">
          <textarea name="text" rows=${conflict ? 6 : 12} spellcheck=${false} autofocus=${Boolean(entry)}
            defaultValue=${original ?? ''} />
        <//>
      </div>
      ${source === 'File' && html`<${Field} label="File" name="file" type="file" required onChange=${suggestKey} />`}
      <div class="field-row">
        <${Field} key=${source} label="Content type" name="contentType" placeholder="Automatic" maxlength="255"
          defaultValue=${source === 'Text' ? sibling?.content_type : undefined} />
        <${Field} label="Expires in" name="ttl" pattern="${DURATION_PATTERN}|none"
          placeholder=${keptExpiry ?? 'Namespace default'}
          hint="For example 30s, 10m, 7d or none." />
      </div>
      ${progress !== null && html`<progress aria-label="Upload" value=${progress} />`}
      ${conflict && html`<${Conflict} current=${conflict} />`}
    <//>`;
}

const editableText = (sibling) => (encodingOf(sibling) ? null : asText(sibling.bytes));

const Conflict = ({ current: { key, siblings } }) => html`
  <${Notice} tone="warning">
    ${siblings.length
      ? 'The key now contains the following. Overwrite replaces it with your value, and keeps its expiry and metadata.'
      : 'The key was deleted. Overwrite creates it again.'}
  <//>
  ${siblings.map((sibling) => html`<${Value} key=${sibling.id} entryKey=${key} sibling=${sibling} />`)}`;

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
  // A text area converts all line endings, so restore those of the original.
  const withNewlines = (some) => some.replace(/\r\n?/g, '\n');
  const edited = withNewlines(text);
  const content =
    edited === withNewlines(original) ? original : original.includes('\r\n') ? edited.replaceAll('\n', '\r\n') : edited;
  if (/^application\/json\b/i.test(contentType) && content !== original && !isJson(content)) {
    throw new Error('The value is not valid JSON. Correct it, or change the content type.');
  }
  const detected = isObjectOrArray(content) ? 'application/json' : 'text/plain; charset=utf-8';
  return { blob: new Blob([content]), contentType: contentType || detected };
}
