// The form that finds keys by value, and its translation to the conditions of `POST /query`.

import { fromText, toText } from '../lib/bytes.js';
import { isJson } from '../lib/json.js';
import { html, useState } from '../lib/view.js';
import { Button, Select } from '../lib/widgets.js';

const OPERATORS = [
  ['eq', '='],
  ['ne', '≠'],
  ['lt', '<'],
  ['le', '≤'],
  ['gt', '>'],
  ['ge', '≥'],
  ['starts_with', 'starts with'],
  ['contains', 'contains'],
  ['matches', 'matches regex'],
  ['exists', 'exists'],
];

const EMPTY_ROW = ['', 'eq', ''];

/** The `where` parameter of the page is a JSON list of `[field, operator, operand]`, as they were typed. */
function rowsOf(where) {
  try {
    const rows = JSON.parse(toText(where)).map(([field, operator, operand]) => [field, operator, operand].map(String));
    return rows.length ? rows : [EMPTY_ROW];
  } catch {
    return [EMPTY_ROW];
  }
}

const pointerOf = (field) => (field.startsWith('/') ? field : `/${field}`);

/** Returns `{conditions, orderBy}` for the `where` and `order` parameters of the page. */
export function searchOf(where, order) {
  if (!where) return {};
  if (!order) return { conditions: conditionsOf(rowsOf(where)) };
  // Sorting needs no condition, so a blank row does not mean an empty value here.
  const rows = rowsOf(where).filter(([field, , operand]) => field || operand);
  return { conditions: conditionsOf(rows), orderBy: pointerOf(toText(order) ?? '') };
}

/** Returns the conditions as JSON text. Operands are copied, because parsing would round integers above 2^53. */
function conditionsOf(rows) {
  const conditions = rows.map(([field, operator, operand]) => {
    const isText = !field || operator === 'starts_with' || operator === 'matches' || !isJson(operand);
    const value = operator === 'exists' ? 'true' : isText ? JSON.stringify(operand) : operand;
    const pointer = field && `"field":${JSON.stringify(pointerOf(field))},`;
    return `{${pointer}${JSON.stringify(operator)}:${value}}`;
  });
  return `[${conditions.join(',')}]`;
}

export function FindForm({ where, order, onFind }) {
  const [rows, setRows] = useState(() => rowsOf(where));
  const setter = (row, column) => (event) => setRows(rows.with(row, rows[row].with(column, event.target.value)));
  function submit(event) {
    event.preventDefault();
    onFind(fromText(JSON.stringify(rows)), fromText(event.target.elements.order.value));
  }
  return html`
    <form class="card find" aria-label="Find by value" onSubmit=${submit}>
      ${rows.map(([field, operator, operand], row) => html`
        <div class="input-row">
          <input aria-label="JSON field" placeholder="Whole value, or /field" value=${field}
            onInput=${setter(row, 0)} />
          <${Select} aria-label="Operator" options=${OPERATORS} value=${operator} onInput=${setter(row, 1)} />
          <input aria-label="Operand" placeholder="Value" disabled=${operator === 'exists'} value=${operand}
            onInput=${setter(row, 2)} />
          <${Button} kind="quiet" icon="close" label="Remove condition" disabled=${rows.length === 1}
            onClick=${() => setRows(rows.toSpliced(row, 1))} />
        </div>`)}
      <input name="order" aria-label="Order by" placeholder="Order by key, or by an indexed /field"
        defaultValue=${toText(order)} />
      <div class="actions">
        <${Button} type="submit" kind="primary">Find<//>
        <${Button} icon="plus" onClick=${() => setRows([...rows, EMPTY_ROW])}>Condition<//>
        <small>In a field, <code>18</code> is a number and <code>"18"</code> is a string.</small>
      </div>
    </form>`;
}
