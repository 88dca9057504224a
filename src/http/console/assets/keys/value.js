// Displays a value as JSON, text, an image or hexadecimal bytes. Its content is never interpreted as markup.

import { hex, toText } from '../lib/bytes.js';
import { size } from '../lib/format.js';
import { indented, isObjectOrArray } from '../lib/json.js';
import { html, useMemo, useResource, useState } from '../lib/view.js';
import { Choice, Loaded } from '../lib/widgets.js';
import { encodingOf, readStart } from './store.js';

const MAX_IMAGE_BYTES = 16 << 20;
const MAX_TEXT_BYTES = 64 << 10;
const MAX_HEX_BYTES = 2 << 10;

/** An `img` element runs no scripts and loads nothing, even for SVG. */
const IMAGE_TYPE = /^image\/(png|jpeg|gif|webp|avif|bmp|svg\+xml)\b/i;

/** Returns null if the bytes are not UTF-8, or contain control characters that text does not. */
export function asText(bytes) {
  return bytes === undefined || /[\0-\x08\x0e-\x1a]/.test(bytes) ? null : toText(bytes);
}

export function Value({ entryKey, sibling }) {
  if (sibling.bytes !== undefined) return html`<${Preview} sibling=${sibling} bytes=${sibling.bytes} />`;
  // A browser cannot decode a range of an encoded value.
  if (encodingOf(sibling))
    return html`<div class="value"><p class="muted">A large encoded value has no preview. Download it.</p></div>`;
  return html`<${LargeValue} entryKey=${entryKey} sibling=${sibling} />`;
}

function LargeValue({ entryKey, sibling }) {
  const isImage = IMAGE_TYPE.test(sibling.content_type) && sibling.size <= MAX_IMAGE_BYTES;
  const start = useResource(
    () => readStart(entryKey, sibling, isImage ? sibling.size : MAX_TEXT_BYTES),
    [entryKey, sibling.id],
  );
  return html`<${Loaded} resource=${start}>${(bytes) => html`<${Preview} sibling=${sibling} bytes=${bytes} />`}<//>`;
}

function Preview({ sibling, bytes }) {
  const views = useMemo(() => viewsOf(bytes, sibling), [bytes, sibling.content_type]);
  const [chosen, choose] = useState(null);
  const name = chosen in views ? chosen : Object.keys(views)[0];
  const content = useMemo(() => views[name].render(), [views, name]);
  if (sibling.size === 0) return html`<div class="value"><p class="muted">The value is empty.</p></div>`;
  return html`
    <div class="value">
      <header>
        <small>
          ${sibling.content_type} · ${size(sibling.size)}
          ${encodingOf(sibling) && ` · ${encodingOf(sibling)}`}
          ${views[name].limit < sibling.size && ` · showing the first ${size(views[name].limit)}`}
        </small>
        <${Choice} label="View" options=${Object.keys(views)} value=${name} onChange=${choose} />
      </header>
      ${content}
    </div>`;
}

/** Returns the possible views by name, the most useful one first. */
function viewsOf(bytes, sibling) {
  const views = {};
  const imageType = IMAGE_TYPE.exec(sibling.content_type)?.[0];
  if (imageType && !encodingOf(sibling) && bytes.length === sibling.size) {
    views.Image = {
      render: () =>
        html`<div class="image"><img alt="The stored image" src="data:${imageType};base64,${btoa(bytes)}" /></div>`,
    };
  }
  const isCut = sibling.size > MAX_TEXT_BYTES;
  // The limit may split a character.
  const text = asText(isCut ? bytes.slice(0, MAX_TEXT_BYTES).replace(/[\xc0-\xff][\x80-\xbf]{0,3}$/, '') : bytes);
  if (text !== null && !isCut && isObjectOrArray(text)) {
    views.JSON = { render: () => html`<pre tabindex="0">${highlighted(text)}</pre>` };
  }
  if (text !== null) views.Text = { limit: MAX_TEXT_BYTES, render: () => html`<pre tabindex="0">${text}</pre>` };
  views.Hex = {
    limit: MAX_HEX_BYTES,
    render: () => html`<pre tabindex="0" class="hex">${hexDump(bytes.slice(0, MAX_HEX_BYTES))}</pre>`,
  };
  return views;
}

const highlighted = (json) =>
  indented(json).map(({ text, kind }) => (kind ? html`<span class="json-${kind}">${text}</span>` : text));

function hexDump(bytes) {
  const lines = bytes.match(/[^]{1,16}/g) ?? [];
  const offset = (index) => (index * 16).toString(16).padStart(4, '0');
  const digits = (line) => [...line].map(hex).join(' ').padEnd(47);
  return lines.map((line, index) => `${offset(index)}  ${digits(line)}  ${line.replace(/[^ -~]/g, '.')}`).join('\n');
}
