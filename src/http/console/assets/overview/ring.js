// Draws the partitions as a ring, with one band per replica, in the color of the owner.

import { counted, number, percent } from '../lib/format.js';
import { html, useMemo, useState } from '../lib/view.js';
import { Card, Choice } from '../lib/widgets.js';
import { isAbsent, isUp } from './health.js';

const OUTER_RADIUS = 100;
const INNER_RADIUS = 52;
const BAND_GAP = 2;

export function Ring({ nodes, ring }) {
  const [order, setOrder] = useState('By owner');
  const [highlighted, highlight] = useState(null);
  const paths = useMemo(() => pathsOf(ring, order), [ring, order]);
  const owners = nodes.filter((node) => node.partitions > 0);
  const selected = owners.find((node) => node.name === highlighted);
  const total = ring.partitions.length;
  const hover = (node) => ({ onPointerEnter: () => highlight(node.name), onPointerLeave: () => highlight(null) });
  const actions = html`
    <${Choice} label="Order" options=${['By owner', 'By hash']} value=${order} onChange=${setOrder} />`;
  return html`
    <${Card} title="Ring" actions=${actions}>
      <div class="ring">
        <svg viewBox="-101 -101 202 202" role="img" aria-label="The owners of ${counted(total, 'partition')}">
          <defs>
            <pattern id="down" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
              <rect width="5" height="5" /><rect width="1.5" height="5" />
            </pattern>
          </defs>
          ${owners.map((node) => html`
            <path key=${node.id} d=${paths.get(node.name)} fill=${isUp(node) ? node.color : 'url(#down)'}
              class=${selected && selected !== node ? 'dimmed' : ''} ...${hover(node)} />`)}
          <text class="ring-count" y="0">${number(selected?.partitions ?? total)}</text>
          <text y="15">${selected ? `on ${selected.name}` : 'partitions'}</text>
        </svg>
        <ul>
          ${owners.map((node) => html`
            <li key=${node.id} ...${hover(node)}>
              <${Swatch} node=${node} />${node.name}<span class="muted">${percent(node.partitions / total)}</span>
            </li>`)}
        </ul>
        <small>Each band is one replica. The percentages are the share of all keys that a node stores.</small>
      </div>
    <//>`;
}

export const Swatch = ({ node }) =>
  html`<i class="swatch ${isAbsent(node) ? 'down' : ''}" style=${{ color: node.color }} />`;

/** Returns the SVG path of each node. Neighboring partitions with the same owner form one sector. */
function pathsOf({ partitions, replicas }, order) {
  const rows = partitions.map((row) => row.primaries);
  if (order === 'By owner') rows.sort();
  const width = (OUTER_RADIUS - INNER_RADIUS + BAND_GAP) / replicas;
  const paths = new Map();
  for (let band = 0; band < replicas; band++) {
    const outer = OUTER_RADIUS - band * width;
    for (let start = 0, end = 1; start < rows.length; end++) {
      const name = rows[start][band];
      if (end < rows.length && rows[end][band] === name) continue;
      const shape = sector(start / rows.length, end / rows.length, outer - width + BAND_GAP, outer);
      paths.set(name, (paths.get(name) ?? '') + shape);
      start = end;
    }
  }
  return paths;
}

/** `from` and `to` are fractions of a turn. Each edge has two arcs, because one cannot draw a full circle. */
function sector(from, to, inner, outer) {
  const point = (radius, turn) =>
    `${(radius * Math.sin(2 * Math.PI * turn)).toFixed(2)} ${(-radius * Math.cos(2 * Math.PI * turn)).toFixed(2)}`;
  const arcs = (radius, sweep, end) =>
    [(from + to) / 2, end].map((turn) => `A${radius} ${radius} 0 0 ${sweep} ${point(radius, turn)}`).join('');
  return `M${point(outer, from)}${arcs(outer, 1, to)}L${point(inner, to)}${arcs(inner, 0, from)}Z`;
}
