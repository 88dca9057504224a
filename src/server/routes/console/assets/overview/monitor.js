// Polls the state of the cluster, and turns the nodes' request counters into rates and percentiles.

import { can, get } from '../lib/api.js';
import { byName } from '../lib/format.js';
import { useResource } from '../lib/view.js';

const POLL_MS = 1000;
const POLL_TIMEOUT_MS = 5000;

/** How much history is kept, in seconds. */
export const HISTORY_SECONDS = 300;

/** After a longer pause, such as in a hidden tab, the charts show a gap. */
const MAX_SAMPLE_SECONDS = 10;

const READS = ['get', 'head', 'list', 'query'];
const WRITES = ['put', 'post', 'delete', 'upload'];

/** Operations that are not requests for data. They include the console's own polling, and watches, which wait. */
const NOT_CHARTED = ['admin', 'cluster', 'console', 'docs', 'health', 'metrics', 'other', 'watch'];

/** Red is left out, because it marks nodes that are down. */
const COLORS = ['#1fae9f', '#7f7bea', '#eeb04a', '#4aa3e8', '#d17ac8', '#8fbf55', '#7b8ba3', '#b98a62'];

export const sum = (numbers) => numbers.reduce((total, each) => total + each, 0);

/**
 * Returns a resource with `{cluster, ring, nodes, hasReports, history}`. Reports need a grant without a prefix.
 *
 * `nodes` has the members of `/cluster`. Each also has its `report` if it responded, its `traffic` since the previous
 * poll, the number of `partitions` that it owns, the `hints` that others store for it, and a CSS `color`.
 */
export const useMonitor = () => useResource(poll, [], POLL_MS);

async function poll(previous) {
  const options = { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) };
  const hasReports = can('metrics');
  const [cluster, reports] = await Promise.all([
    get('cluster', options),
    hasReports ? get('cluster/nodes', options) : { nodes: [] },
  ]);
  const isRingCurrent = previous?.ring.layout_version === cluster.layout_version;
  const ring = isRingCurrent ? previous.ring : await get('cluster/ring', options);

  const owned = new Map();
  for (const name of ring.partitions.flatMap((row) => row.primaries)) owned.set(name, (owned.get(name) ?? 0) + 1);
  const hints = reports.nodes.flatMap((report) => report.hints);
  const members = cluster.members.toSorted(byName);
  const nodes = members.map((member, index) => {
    const report = reports.nodes.find(({ id }) => id === member.id);
    return {
      ...member,
      report,
      traffic: trafficBetween(previous?.nodes.find(({ id }) => id === member.id)?.report, report),
      partitions: owned.get(member.name) ?? 0,
      hints: sum(hints.filter(({ target }) => target === member.id).map(({ count }) => count)),
      color: COLORS[index % COLORS.length],
    };
  });
  return { cluster, ring, nodes, hasReports, history: extend(previous?.history ?? [], nodes, reports.latency_bounds) };
}

/** Returns the requests per second between two reports of one process, or undefined. */
function trafficBetween(before, after) {
  const seconds = (after?.uptime_ms - before?.uptime_ms) / 1000;
  if (!(seconds > 0 && seconds <= MAX_SAMPLE_SECONDS)) return undefined;
  const traffic = { reads: 0, writes: 0, other: 0, total: 0, errors: 0, latency: [] };
  for (const { operation, errors, latency } of after.requests) {
    if (NOT_CHARTED.includes(operation)) continue;
    const earlier = before.requests.find((counts) => counts.operation === operation);
    const rates = latency.map((count, bucket) => Math.max(count - (earlier?.latency[bucket] ?? 0), 0) / seconds);
    traffic[READS.includes(operation) ? 'reads' : WRITES.includes(operation) ? 'writes' : 'other'] += sum(rates);
    traffic.total += sum(rates);
    traffic.errors += Math.max(errors - (earlier?.errors ?? 0), 0) / seconds;
    traffic.latency = addBuckets(traffic.latency, rates);
  }
  return traffic;
}

const addBuckets = (total, more) => (more.length ? more.map((count, bucket) => count + (total[bucket] ?? 0)) : total);

function extend(history, nodes, bounds) {
  const time = Date.now() / 1000;
  const measured = nodes.map((node) => node.traffic).filter(Boolean);
  const total = (name) => (measured.length ? sum(measured.map((traffic) => traffic[name])) : null);
  const latency = measured.map((traffic) => traffic.latency).reduce(addBuckets, []);
  const sample = {
    time,
    ...Object.fromEntries(['reads', 'writes', 'other', 'total', 'errors'].map((name) => [name, total(name)])),
    p50: quantile(latency, bounds, 0.5),
    p99: quantile(latency, bounds, 0.99),
    hints: sum(nodes.map((node) => node.hints)),
  };
  return [...history.filter((old) => old.time > time - HISTORY_SECONDS), sample];
}

/** Returns milliseconds, interpolated like Prometheus' `histogram_quantile`, or null without requests. */
function quantile(counts, bounds, fraction) {
  let rank = sum(counts) * fraction;
  for (const [bucket, count] of counts.entries()) {
    if (count > 0 && rank <= count) {
      const lower = bounds[bucket - 1] ?? 0;
      return 1000 * (lower + (((bounds[bucket] ?? lower) - lower) * rank) / count);
    }
    rank -= count;
  }
  return null;
}
