// The form that limits a listing to a range of keys.

import { fromDisplay, toDisplay } from '../lib/bytes.js';
import { navigate } from '../lib/route.js';
import { html } from '../lib/view.js';
import { Button, Field } from '../lib/widgets.js';

export function RangeForm({ view }) {
  const { prefix, start, end } = view;
  // Bounds are whole keys, so both inputs start with the prefix. If nothing is added to it, there is no bound.
  function boundOf(input) {
    const key = fromDisplay(input.value);
    return key === prefix ? '' : key;
  }
  function submit(event) {
    event.preventDefault();
    const { elements } = event.target;
    navigate('keys', { ...view, start: boundOf(elements.start), end: boundOf(elements.end) });
  }
  return html`
    <form class="card find" aria-label="Range" onSubmit=${submit}>
      <div class="field-row">
        <${Field} label="Start (inclusive)" name="start" class="mono" defaultValue=${toDisplay(start || prefix)} />
        <${Field} label="End (exclusive)" name="end" class="mono" defaultValue=${toDisplay(end || prefix)} />
      </div>
      <div class="actions">
        <${Button} type="submit" kind="primary">Apply<//>
        <small>Bounds are whole keys. The prefix alone sets no bound.</small>
      </div>
    </form>`;
}
