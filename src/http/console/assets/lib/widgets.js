// The small components that all pages share.

import { relative } from './format.js';
import { html } from './view.js';

/** Stroked paths in a 24 by 24 box. */
const ICONS = {
  access: 'M12 3l8 3v6c0 4.5-3.5 8-8 9-4.5-1-8-4.5-8-9V6z',
  back: 'M15 5l-7 7 7 7',
  book: 'M5 5a2 2 0 0 1 2-2h12v14H7a2 2 0 0 0 0 4h12M5 5v14',
  close: 'M6 6l12 12M18 6L6 18',
  danger: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM12 7.5v5.5M12 16.5v.01',
  file: 'M6 3h8l4 4v14H6zM14 3v4h4',
  folder: 'M3 6h6l2 2h10v11H3z',
  info: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM12 11v5.5M12 7.5v.01',
  keys: 'M8 11a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM11.5 12.5L20 4M17 7l3 3',
  layout: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01',
  namespaces: 'M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5',
  ok: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM8 12.5l3 3 5-6',
  overview: 'M3 12h4l3-7 4 14 3-7h4',
  plus: 'M12 5v14M5 12h14',
  search: 'M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM16 16l5 5',
  'sign-out': 'M10 4H5v16h5M15 8l4 4-4 4M19 12H9',
  theme: 'M20 14.5A8.5 8.5 0 0 1 9.5 4 8.5 8.5 0 1 0 20 14.5z',
  transactions: 'M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4',
  warning: 'M12 4l9.5 16h-19zM12 10v4M12 17v.01',
};

export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${ICONS[name]} /></svg>`;

/** `kind` is `primary`, `danger`, `quiet` or absent. A button with only an icon needs a `label`. */
export const Button = ({ kind = '', icon, label, children, ...rest }) => html`
  <button type="button" class="button ${kind}" aria-label=${label} title=${label} ...${rest}>
    ${icon && html`<${Icon} name=${icon} />`}${children}
  </button>`;

/** `tone` is `ok`, `info`, `warning`, `danger` or absent. */
export const Badge = ({ tone = '', children }) => html`<span class="badge ${tone}">${children}</span>`;

export const Notice = ({ tone, children }) => html`
  <div class="notice ${tone}" role=${tone === 'danger' ? 'alert' : 'status'}>
    <${Icon} name=${tone} /><div>${children}</div>
  </div>`;

export const Time = ({ value }) => html`<time datetime=${value} title=${value}>${relative(value)}</time>`;

export const PageHeader = ({ title, description, children }) => html`
  <header class="page-header">
    <div><h1>${title}</h1>${description && html`<p>${description}</p>`}</div>
    <div class="actions">${children}</div>
  </header>`;

export const Card = ({ title, actions, children }) => html`
  <section class="card" aria-label=${title}>
    ${title && html`<header><h2>${title}</h2><div class="actions">${actions}</div></header>`}
    ${children}
  </section>`;

export const Empty = ({ icon, title, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><strong>${title}</strong><p>${children}</p></div>`;

export const Loading = () => html`<div class="loading" role="status" aria-label="Loading"><i /><i /><i /></div>`;

/** Shows the loading and error states of a `useResource` result. `children` is a function of its data. */
export function Loaded({ resource: { data, error, reload }, children }) {
  if (data === undefined && !error) return html`<${Loading} />`;
  return html`
    ${error && html`
      <${Notice} tone="danger">
        ${error.message}${' '}
        ${error.status !== 403 && html`<button type="button" class="link" onClick=${reload}>Retry</button>`}
      <//>`}
    ${data !== undefined && children(data)}`;
}

/** `columns` maps each heading to a function from a row to its cell. The headings in `numeric` are aligned right. */
export function Table({ rows, columns, numeric = [], rowKey }) {
  const classOf = (heading) => (heading === 'Actions' ? 'row-actions' : numeric.includes(heading) ? 'numeric' : '');
  const cell = (row, heading) => columns[heading](row) ?? html`<span class="muted">–</span>`;
  const headings = Object.keys(columns);
  return html`
    <div class="table-scroll">
      <table>
        <thead>
          <tr>
            ${headings.map((heading) => html`
              <th scope="col" class=${classOf(heading)}><span>${heading}</span></th>`)}
          </tr>
        </thead>
        <tbody>
          ${rows.map((row, index) => html`
            <tr key=${rowKey?.(row) ?? index}>
              ${headings.map((heading) => html`
                <td class=${classOf(heading)} data-label=${heading}>${cell(row, heading)}</td>`)}
            </tr>`)}
        </tbody>
      </table>
    </div>`;
}

/** A list of labeled values. `items` maps each label to its value, and absent values are left out. */
export const Facts = ({ items, kind = '' }) => html`
  <dl class="facts ${kind}">
    ${Object.entries(items).map(([label, value]) => value != null && html`
      <div><dt>${label}</dt><dd>${value}</dd></div>`)}
  </dl>`;

/** A labeled control: `children`, or else an input with the remaining properties. */
export const Field = ({ label, hint, children, ...input }) => html`
  <div class="field">
    <label>
      <span>${label}</span>
      ${children ?? html`<input autocomplete="off" spellcheck=${false} ...${input} />`}
    </label>
    ${hint && html`<small>${hint}</small>`}
  </div>`;

/** `options` is a list of values, or of pairs of a value and its text. */
export const Select = ({ options, selected, ...rest }) => html`
  <select ...${rest}>
    ${options.map((option) => {
      const [value, text] = Array.isArray(option) ? option : [option, option];
      return html`<option key=${value} value=${value} selected=${value === selected}>${text}</option>`;
    })}
  </select>`;

/** A row of buttons, of which one is pressed. */
export const Choice = ({ label, options, value, onChange }) => html`
  <div class="choice" role="group" aria-label=${label}>
    ${options.map((option) => html`
      <button type="button" aria-pressed=${option === value} onClick=${() => onChange(option)}>${option}</button>`)}
  </div>`;
