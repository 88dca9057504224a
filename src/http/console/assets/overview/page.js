// The overview: health, totals, the ring, charts, the nodes and recent events.

import { compact, milliseconds, number, roughly, size } from '../lib/format.js';
import { link } from '../lib/route.js';
import { html, useMemo } from '../lib/view.js';
import { Badge, Card, Facts, Icon, Loaded, Notice, PageHeader, Table, Time } from '../lib/widgets.js';
import { Charts } from './charts.js';
import { Events, useEvents } from './events.js';
import { assess, isAbsent, isUp } from './health.js';
import { sum } from './history.js';
import { Ring, Swatch } from './ring.js';

const MAX_NOTES = 5;

export function OverviewPage({ monitor }) {
  // Once there is data, the console itself reports a failed poll.
  const resource = monitor.data ? { data: monitor.data } : monitor;
  const events = useEvents();
  return html`
    <${PageHeader} title="Overview" />
    <${Loaded} resource=${resource}>
      ${(data) => html`
        <div class="stack ${monitor.error ? 'outdated' : ''}">
          ${!monitor.error && html`<${Health} data=${data} />`}
          <${Upgrade} ...${data} />
          ${data.hasReports && html`
            <${Totals} ...${data} />
            <div class="overview"><${Ring} ...${data} /><${Charts} polled=${data.history} /></div>`}
          <${Nodes} ...${data} downSince=${events.data?.down_since} />
          <${Outliers} ...${data} />
          <${Callers} ...${data} />
          ${data.hasReports && html`<${Events} resource=${events} />`}
        </div>`}
    <//>`;
}

function Health({ data }) {
  const { tone, sentence, notes } = useMemo(() => assess(data), [data]);
  return html`
    <section class="notice health ${tone}" aria-label="Health">
      <${Icon} name=${tone} />
      <div>
        <strong role="status">${sentence}</strong>
        ${notes.slice(0, MAX_NOTES).map((note) => html`<p>${note}</p>`)}
        ${notes.length > MAX_NOTES && html`<p>And ${notes.length - MAX_NOTES} more.</p>`}
      </div>
    </section>`;
}

/** Describes the binary of a node. Two builds of one release can support different cluster versions. */
export const binaryOf = ({ version, cluster_versions: range }) =>
  range && `${version} (up to cluster version ${range.newest})`;

/** Shows the state of a rolling upgrade. */
function Upgrade({ cluster, nodes }) {
  const running = nodes.filter((node) => isUp(node) && node.cluster_versions);
  const binaries = [...new Set(running.map(binaryOf))];
  const namesWith = (binary) => running.filter((node) => binaryOf(node) === binary).map(({ name }) => name).join(', ');
  const newest = running[0]?.cluster_versions.newest;
  return (binaries.length > 1 || newest > cluster.cluster_version) && html`
    <${Notice} tone="info">
      ${binaries.length > 1
        ? `Mixed versions: ${binaries.map((binary) => `${binary} on ${namesWith(binary)}`).join('; ')}.`
        : html`All running nodes support cluster version ${newest}. <code>dunlin cluster upgrade</code> enables it.`}
      ${` The cluster version is ${cluster.cluster_version}.`}
    <//>`;
}

function Totals({ nodes, ring, history }) {
  const owners = nodes.filter((node) => node.partitions > 0);
  const reporting = owners.filter((node) => node.report);
  const total = (field) => sum(reporting.map(({ report }) => report[field]));
  // Each key is counted once per replica, and the nodes that did not report are extrapolated.
  const copies =
    sum(reporting.map((node) => node.partitions - node.report.partitions_bootstrapping.length)) / ring.partitions.length;
  const rate = history.at(-1).total;
  const items = {
    'Nodes up': `${owners.filter(isUp).length} of ${owners.length}`,
    'Replicas per key': ring.replicas,
    'Keys, estimated': copies ? compact(Math.round(total('keys') / copies)) : '–',
    'Data per replica': copies ? size(total('record_bytes') / copies) : '–',
    'Requests per second': rate === undefined ? '–' : compact(rate),
  };
  return html`<div class="card"><${Facts} kind="totals" items=${items} /></div>`;
}

export function NodeState({ node: { state, report, isRemoved, isPaused } }) {
  if (isRemoved) return html`<${Badge}>Removed<//>`;
  if (state === 'down') return html`<${Badge} tone="danger">Down<//>`;
  if (state === 'left') return html`<${Badge}>Stopped<//>`;
  if (state === 'suspect') return html`<${Badge} tone="warning">Suspect<//>`;
  const copied = report?.bootstrap_percent;
  if (copied != null && isPaused) return html`<${Badge} tone="warning">Paused at ${copied}%<//>`;
  if (copied != null) return html`<${Badge} tone="info">Copying ${copied}%<//>`;
  if (report && !report.ready) return html`<${Badge} tone="warning">Not ready<//>`;
  return html`<${Badge} tone="ok">Up<//>`;
}

export const NodeLink = ({ node }) => html`
  <div class="node-name"><${Swatch} node=${node} /><a href=${link('node', { id: node.id })}><b>${node.name}</b></a></div>`;

function Nodes({ cluster, nodes, hasReports, downSince = {} }) {
  const columns = {
    Node: (node) => html`
      <${NodeLink} node=${node} />
      <small>${node.addresses.http}${node.partitions === 0 && ' · no partitions'}</small>`,
    State: (node) => html`
      <${NodeState} node=${node} />
      ${isAbsent(node) && downSince[node.id] && html`${' '}<small><${Time} value=${downSince[node.id]} /></small>`}`,
    Zone: (node) => node.zone || null,
    'Requests/s': ({ rates, history }) => rates && compact(history.at(-1).total),
    Keys: ({ report }) => report && number(report.keys),
    Data: ({ report }) => report && size(report.record_bytes),
    'On disk': ({ report }) => report?.directory_bytes && size(report.directory_bytes.total),
    [cluster.memory ? 'Memory free' : 'Disk free']: ({ report }) => report && size(report.free_bytes),
    'Clock skew': (node) => (isUp(node) && node.clock_skew_ms !== null ? milliseconds(node.clock_skew_ms) : null),
    'Hints waiting': ({ hints }) => (hints ? html`<${Badge} tone="warning">${number(hints)}<//>` : 0),
    Uptime: ({ report }) => report && roughly(report.uptime_ms),
    Version: (node) => node.version || null,
  };
  const numeric = Object.keys(columns).slice(3);
  if (!hasReports) for (const name of numeric) delete columns[name];
  return html`
    <${Card} title="Nodes">
      <${Table} rows=${nodes} rowKey=${({ id }) => id} columns=${columns} numeric=${numeric} />
    <//>`;
}

/** Lists the busiest callers of each operation. Only admins get them. */
function Callers({ cluster }) {
  const rows = cluster.busiest_callers ?? [];
  const columns = {
    Operation: ({ operation }) => operation,
    Caller: ({ caller }) => html`<code>${caller}</code>`,
    Note: ({ note }) => note,
    'Last 15 minutes': ({ count }) => number(count),
  };
  const numeric = Object.keys(columns).slice(3);
  return rows.length > 0 && html`
    <${Card} title="Busiest callers">
      <${Table} rows=${rows} rowKey=${({ operation, caller }) => `${operation} ${caller}`} columns=${columns} numeric=${numeric} />
    <//>`;
}

/** Lists the partitions that are far larger or busier than the rest, if there are any. */
function Outliers({ cluster, ring }) {
  const { large = [], busy = [] } = cluster.outliers ?? {};
  const rows = [...large.map((row) => ({ ...row, kind: 'Large' })), ...busy.map((row) => ({ ...row, kind: 'Busy' }))];
  const columns = {
    Partition: ({ partition, kind }) => html`${partition} <${Badge} tone="warning">${kind}<//>`,
    'Partition key': ({ partition_key: name }) => name && html`<code>${name}</code>`,
    Replicas: ({ partition }) => ring.partitions[partition]?.primaries.join(', '),
    Keys: ({ keys }) => keys && number(keys),
    Data: ({ bytes }) => bytes && size(bytes),
    'Requests/s': ({ requests_per_second: rate }) => rate && compact(rate),
  };
  const numeric = Object.keys(columns).slice(3);
  return rows.length > 0 && html`
    <${Card} title="Large and busy partitions">
      <${Table} rows=${rows} rowKey=${({ kind, partition }) => kind + partition} columns=${columns} numeric=${numeric} />
    <//>`;
}
