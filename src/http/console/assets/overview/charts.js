// The charts of the cluster and of one node, drawn by uPlot.

import { compact, milliseconds, size } from '../lib/format.js';
import { html, useLayoutEffect, useRef, useState } from '../lib/view.js';
import { Card, Choice } from '../lib/widgets.js';
import { useHistory } from './history.js';

const HEIGHT = 122;

/** The time axis covers at least this many seconds, and grows with the history. */
const MIN_SECONDS = 60;

const PERIOD_SECONDS = { '5 minutes': 300, '1 hour': 3600 };

// A canvas cannot follow the theme, so these colors suit both the light and the dark one.
const [TEAL, VIOLET, AMBER, RED] = ['#14a396', '#8b7cf0', '#d9930d', '#e5565b'];
const AXIS = {
  stroke: '#7d8898',
  font: '11px Arial, sans-serif',
  ticks: { show: false },
  grid: { stroke: '#7d889826', width: 1 },
};

const BYTE_TICKS = { incrs: Array.from({ length: 53 }, (_, power) => 2 ** power) };

/** Each series is the name of a field of the samples, its label and its color. */
const CHARTS = [
  {
    title: 'Requests per second',
    format: compact,
    series: [
      ['reads', 'Reads', TEAL],
      ['writes', 'Writes', VIOLET],
      ['other', 'Other', AMBER],
    ],
  },
  {
    title: 'Latency',
    format: milliseconds,
    series: [
      ['p50', 'Median', TEAL],
      ['p99', '99th percentile', VIOLET],
    ],
  },
  { title: 'Errors per second', format: compact, series: [['errors', 'Status 5xx', RED]] },
  { title: 'Pending hints', format: compact, series: [['hints', 'Stored for other nodes', AMBER]] },
];

export const cpuFraction = (seconds) => `${compact(100 * seconds)}%`;

const NODE_CHARTS = [
  { title: 'CPU', format: cpuFraction, series: [['cpu_seconds', 'Fraction of one core', TEAL]] },
  { title: 'Memory', format: size, series: [['resident_bytes', 'Resident', VIOLET]] },
  { title: 'Data', format: size, series: [['record_bytes', 'Live records', TEAL]] },
  { title: 'Free space', format: size, series: [['free_bytes', 'For data', VIOLET]] },
  {
    title: 'Sync latency',
    format: milliseconds,
    series: [
      ['syncP50', 'Median', TEAL],
      ['syncP99', '99th percentile', VIOLET],
    ],
  },
  { title: 'Round-trip time', format: milliseconds, series: [['roundTrip', 'Slowest peer', AMBER]] },
  ...CHARTS,
];

/** `polled` is the monitor's history of the node with the id `node`, or of all nodes. */
export function Charts({ polled, node }) {
  const [period, setPeriod] = useState('1 hour');
  const { points, error } = useHistory(polled, node);
  const history = points.filter(({ time }) => time >= points.at(-1).time - PERIOD_SECONDS[period]);
  return html`
    <div class="charts">
      <div class="actions spread">
        <small>${error ? `The history is unavailable. ${error.message}` : `Since ${clock(history[0].time)}`}</small>
        <${Choice} label="Period" options=${Object.keys(PERIOD_SECONDS)} value=${period} onChange=${setPeriod} />
      </div>
      ${(node ? NODE_CHARTS : CHARTS).map((chart) => html`<${Chart} ...${chart} history=${history} />`)}
    </div>`;
}

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString('en-GB');

function Chart({ title, format, series, history }) {
  const container = useRef();
  const plot = useRef();
  const [hovered, setHovered] = useState(null);

  useLayoutEffect(() => {
    plot.current = new uPlot(optionsOf(series, format, setHovered), [], container.current);
    const observer = new ResizeObserver(([{ contentRect }]) =>
      plot.current.setSize({ width: contentRect.width, height: HEIGHT }),
    );
    observer.observe(container.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, []);
  useLayoutEffect(() => {
    const fields = ['time', ...series.map(([field]) => field)];
    plot.current.setData(fields.map((field) => history.map((sample) => sample[field] ?? null)));
  }, [history]);

  const sample = history[hovered] ?? history.at(-1);
  const values = history.flatMap((point) => series.map(([field]) => point[field])).filter((value) => value != null);
  const peak = values.length > 0 && html`<small>Peak ${format(Math.max(...values))}</small>`;
  return html`
    <${Card} title=${title} actions=${peak}>
      <ul class="legend">
        ${series.map(([field, label, color]) => html`
          <li>
            <i class="swatch" style=${{ color }} />${label}
            <b>${sample[field] == null ? '–' : format(sample[field])}</b>
          </li>`)}
      </ul>
      <div ref=${container} class="plot" aria-hidden="true" />
    <//>`;
}

/** A sample between two gaps is on no line, so it is drawn as a dot. */
function isolatedPoints({ data }, series) {
  const values = data[series];
  return [...values.keys()].filter((at) => values[at] !== null && values[at - 1] == null && values[at + 1] == null);
}

function optionsOf(series, format, onHover) {
  const lines = series.map(([, , color]) => ({
    stroke: color,
    fill: `${color}1a`,
    width: 1.5,
    points: { show: false, filter: isolatedPoints, size: 4, fill: color },
  }));
  return {
    width: 300,
    height: HEIGHT,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: 'overview' } },
    hooks: { setCursor: [(plot) => onHover(plot.cursor.idx)] },
    scales: {
      x: {
        range: ({ data: [times] }) =>
          times?.length ? [Math.min(times[0], times.at(-1) - MIN_SECONDS), times.at(-1)] : [0, 1],
      },
      y: { range: (_, __, max) => [0, max > 0 ? max * 1.15 : 1] },
    },
    axes: [
      { ...AXIS, size: 24, space: 80, grid: { show: false }, values: (_, ticks) => ticks.map(clock) },
      { ...AXIS, size: 66, space: 24, ...(format === size && BYTE_TICKS), values: (_, ticks) => ticks.map(format) },
    ],
    series: [{}, ...lines],
  };
}
