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
  ['contains', 'contains text'],
  ['has', 'has element'],
  ['matches', 'matches regex'],
  ['exists', 'exists'],
];

const ORDERINGS = ['lt', 'le', 'gt', 'ge'];

/** The `pattern` of the operand of an ordering. It excludes `05`, `.5` and `1,000`, which could be a number or a text. */
const ORDERED_PATTERN = String.raw`\s*-?(0|[1-9]\d*)(\.\d+)?\s*|(?!\s*[+\-]?[\d,]*\.?\d+\s*$).*`;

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

const withoutBlanks = (rows) => rows.filter(([field, , operand]) => field.trim() || operand);

/** Accepts a JSON Pointer, `#` for the whole document, or a path such as `addr.zip`, `$.addr.zip` or `tags[0]`. */
function pointerOf(typed) {
  const field = typed.trim();
  if (field.startsWith('/') || field === '#') return field;
  const path = field.replace(/\[(\d+)\]/g, '.$1').replace(/^\$?\./, '');
  return `/${path.replaceAll('.', '/')}`;
}

const isNumber = (text) => /^\s*-?\d/.test(text) && isJson(text);

/** Returns the pointer of a row, or undefined if the row compares the whole value as text. */
function fieldOf([field, operator, operand]) {
  if (field.trim()) return pointerOf(field).replace(/^#$/, '');
  return operator === 'has' || (ORDERINGS.includes(operator) && isNumber(operand)) ? '' : undefined;
}

/** Returns the operand as JSON text. It is copied, because parsing would round integers above 2^53. */
function operandOf(row) {
  const [, operator, operand] = row;
  if (operator === 'exists') return 'true';
  const isText = fieldOf(row) === undefined;
  const isExact = operator === 'matches' || (isText && !ORDERINGS.includes(operator));
  const needsString = isText || operator === 'starts_with' || operator === 'contains';
  const isLiteral = !isExact && isJson(operand) && (!needsString || operand.startsWith('"'));
  return isLiteral ? operand : JSON.stringify(operand);
}

function conditionOf(row) {
  const [, operator] = row;
  const field = fieldOf(row);
  const pointer = field === undefined ? '' : `"field":${JSON.stringify(field)},`;
  return `{${pointer}${JSON.stringify(operator === 'has' ? 'contains' : operator)}:${operandOf(row)}}`;
}

/** The API's `contains` finds a substring or an element. Of the fields that it matches, only an array has a position 0. */
function typeConditionsOf(row) {
  const [, operator] = row;
  const field = fieldOf(row);
  if (field === undefined || (operator !== 'has' && operator !== 'contains')) return [];
  return [JSON.stringify({ field: `${field}/0`, exists: operator === 'has' })];
}

/**
 * Returns `{conditions, orderBy, numeral}` for the `where` and `order` parameters of the page. `conditions` is JSON
 * text, and `numeral` is the first operand that is compared as a number.
 */
export function searchOf(where, order) {
  if (!where) return {};
  const rows = withoutBlanks(rowsOf(where));
  // The rows come first, because errors refer to a condition by its position.
  const conditions = [...rows.map(conditionOf), ...rows.flatMap(typeConditionsOf)];
  return {
    conditions: `[${conditions.join(',')}]`,
    orderBy: order ? pointerOf(toText(order) ?? '') : undefined,
    numeral: rows.map(operandOf).find(isNumber),
  };
}

export function FindForm({ where, order, onFind }) {
  const [rows, setRows] = useState(() => rowsOf(where));
  const setter = (row, column) => (event) => setRows(rows.with(row, rows[row].with(column, event.target.value)));
  function submit(event) {
    event.preventDefault();
    // Errors refer to a condition by its position.
    setRows(withoutBlanks(rows).length ? withoutBlanks(rows) : [EMPTY_ROW]);
    onFind(fromText(JSON.stringify(withoutBlanks(rows))), fromText(event.target.elements.order.value.trim()));
  }
  return html`
    <form class="card find" aria-label="Find by value" onSubmit=${submit}>
      ${rows.map(([field, operator, operand], row) => html`
        <div class="input-row">
          <input aria-label="JSON field" placeholder="Whole value, or a field such as addr.zip" value=${field}
            onInput=${setter(row, 0)} />
          <${Select} aria-label="Operator" options=${OPERATORS} value=${operator} onInput=${setter(row, 1)} />
          <input aria-label="Operand" placeholder="Value" disabled=${operator === 'exists'} value=${operand}
            pattern=${ORDERINGS.includes(operator) ? ORDERED_PATTERN : '.*'}
            title="Write a number as in 1500 or 0.5, and a string of digits in quotes." onInput=${setter(row, 2)} />
          <${Button} kind="quiet" icon="close" label="Remove condition" disabled=${rows.length === 1}
            onClick=${() => setRows(rows.toSpliced(row, 1))} />
        </div>`)}
      <input name="order" aria-label="Order by" placeholder="Order by key, or by an indexed /field"
        defaultValue=${toText(order)} />
      <div class="actions">
        <${Button} type="submit" kind="primary">Find<//>
        <${Button} icon="plus" onClick=${() => setRows([...rows, EMPTY_ROW])}>Condition<//>
        <small>In a field, or after ${'<'} or ${'>'}, <code>18</code> is a number and <code>"18"</code> is a string.</small>
      </div>
    </form>`;
}
