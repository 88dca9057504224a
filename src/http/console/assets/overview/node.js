// The page of one node: its state, resources, charts, round-trip times and events.

import { dateAndTime, milliseconds, number, roughly, size } from '../lib/format.js';
import { link } from '../lib/route.js';
import { html } from '../lib/view.js';
import { Card, Empty, Facts, Loaded, Notice, PageHeader, Table, Time } from '../lib/widgets.js';
import { Charts, cpuFraction } from './charts.js';
import { Events, useEvents } from './events.js';
import { isAbsent, isUp, notesOn } from './health.js';
import { binaryOf, NodeLink, NodeState } from './page.js';

export function NodePage({ monitor, parameters: { id } }) {
  const events = useEvents();
  if (!monitor.data) return html`<${Loaded} resource=${monitor} />`;
  const { cluster, nodes, hasReports } = monitor.data;
  const node = nodes.find((candidate) => candidate.id === id);
  if (!node) {
    return html`
      <${Card}>
        <${Empty} icon="search" title="Node not found"><a href=${link('overview')}>Go to the overview</a><//>
      <//>`;
  }
  return html`
    <${PageHeader} title=${node.name}><${NodeState} node=${node} /><//>
    <div class="stack ${monitor.error ? 'outdated' : ''}">
      ${node.isRemoved && html`<${Notice} tone="info">${node.name} was removed from the cluster.<//>`}
      ${isAbsent(node) && html`<${Outage} node=${node} since=${events.data?.down_since[id]} />`}
      ${isUp(node) && hasReports && notesOn(node).map((note) => html`<${Notice} tone="warning">${note}<//>`)}
      ${node.report && html`<${Usage} node=${node} isInMemory=${Boolean(cluster.memory)} />`}
      ${node.report?.directory_bytes && html`<${Directory} bytes=${node.report.directory_bytes} />`}
      <${Details} node=${node} hasReports=${hasReports} />
      ${hasReports
        ? html`
          <${Charts} polled=${node.history} node=${id} />
          ${nodes.length > 1 && html`<${RoundTrips} node=${node} nodes=${nodes} />`}
          <${Events} resource=${events} node=${id} />`
        : html`<${Notice} tone="info">Measurements and events need a grant without a prefix.<//>`}
    </div>`;
}

function Outage({ node, since }) {
  const state = node.state === 'left' ? 'Stopped' : 'Down';
  return html`
    <${Notice} tone="danger">
      ${since
        ? html`<strong>${state} since ${dateAndTime(since)}</strong> (<${Time} value=${since} />)`
        : html`<strong>${node.name} is ${state.toLowerCase()}.</strong>`}
    <//>`;
}

function Usage({ node: { report, rates }, isInMemory }) {
  const items = {
    CPU: rates ? cpuFraction(rates.cpu_seconds) : '–',
    Memory: size(report.resources.resident_bytes),
    [isInMemory ? 'Memory free' : 'Disk free']: size(report.free_bytes),
    Data: size(report.record_bytes),
    Keys: number(report.keys),
    Uptime: roughly(report.uptime_ms),
  };
  return html`<section class="card" aria-label="Usage"><${Facts} kind="totals" items=${items} /></section>`;
}

function Directory({ bytes }) {
  const items = {
    Total: size(bytes.total),
    'Live records': size(bytes.live_records),
    'Reclaimable by compaction': size(bytes.reclaimable),
    'Preallocated for writes': size(bytes.preallocated),
    Indexes: size(bytes.indexes),
    'Reserve for a full disk': size(bytes.reserve),
    'Other files': size(bytes.other),
  };
  return html`<${Card} title="Data directory"><div class="card-body"><${Facts} items=${items} /></div><//>`;
}

function Details({ node, hasReports }) {
  const items = {
    Id: node.id,
    Version: binaryOf(node),
    Zone: node.zone || null,
    'HTTP address': node.addresses.http || null,
    'Peer address': node.addresses.peer,
    Partitions: number(node.partitions),
    'Clock skew': isUp(node) && node.clock_skew_ms !== null ? milliseconds(node.clock_skew_ms) : null,
    'Hints waiting': hasReports ? number(node.hints) : null,
  };
  return html`<${Card} title="Details"><div class="card-body"><${Facts} items=${items} /></div><//>`;
}

/** Each node measures its own connections, so one direction remains known while the other node does not report. */
function RoundTrips({ node, nodes }) {
  function measured({ report }, { id }) {
    const us = report?.round_trips_us[id];
    return report && (us === undefined ? 'Not connected' : milliseconds(us / 1000));
  }
  const columns = {
    Peer: (peer) => html`<${NodeLink} node=${peer} />`,
    State: (peer) => html`<${NodeState} node=${peer} />`,
    Zone: (peer) => peer.zone || null,
    [`From ${node.name}`]: (peer) => measured(node, peer),
    [`To ${node.name}`]: (peer) => measured(peer, node),
  };
  return html`
    <${Card} title="Round-trip times">
      <${Table} rows=${nodes.filter((peer) => peer !== node && !peer.isRemoved)} rowKey=${({ id }) => id} columns=${columns}
        numeric=${Object.keys(columns).slice(3)} />
    <//>`;
}
