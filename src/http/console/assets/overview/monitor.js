// Polls the state of the cluster.

import { can, get } from '../lib/api.js';
import { byName } from '../lib/format.js';
import { useResource } from '../lib/view.js';
import { setMembers } from '../lib/wording.js';
import { extend, ratesBetween, sum } from './history.js';

const POLL_MS = 1000;
const POLL_TIMEOUT_MS = 5000;

/** Red is left out, because it marks nodes that are down. */
const COLORS = ['#1fae9f', '#7f7bea', '#eeb04a', '#4aa3e8', '#d17ac8', '#8fbf55', '#7b8ba3', '#b98a62'];

/**
 * Returns a resource with `{cluster, ring, nodes, hasReports, history}`. Reports need a grant without a prefix.
 *
 * `nodes` has the members of `/cluster`. Each also has its `report` if it responded, its `rates` since the previous
 * poll, its own `history` of polls, the number of `partitions` that it owns, the `hints` that others store for it, a
 * CSS `color`, whether it `isRemoved`, and whether its transfers are paused (`isPaused`).
 */
export const useMonitor = () => useResource(poll, [], POLL_MS);

async function poll(previous) {
  const options = { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) };
  // A node without a majority refuses the reports, but still shows which nodes it cannot reach.
  const unlessRefused = (error) => (error.status === 503 ? null : Promise.reject(error));
  const [cluster, fetched] = await Promise.all([
    get('cluster', options),
    can('metrics') ? get('cluster/nodes', options).catch(unlessRefused) : null,
  ]);
  const hasReports = fetched !== null;
  const reports = fetched ?? { nodes: [] };
  const isRingCurrent = previous?.ring.layout_version === cluster.layout_version;
  const ring = isRingCurrent ? previous.ring : await get('cluster/ring', options);

  const owned = new Map();
  for (const name of ring.partitions.flatMap((row) => row.primaries)) owned.set(name, (owned.get(name) ?? 0) + 1);
  const hints = reports.nodes.flatMap((report) => report.hints);
  const members = cluster.members.toSorted(byName);
  setMembers(members);
  const nodes = members.map((member, index) => {
    const report = reports.nodes.find(({ id }) => id === member.id);
    const before = previous?.nodes.find(({ id }) => id === member.id);
    const rates = ratesBetween(before?.report, report);
    return {
      ...member,
      report,
      rates,
      history: extend(before?.history, [{ report, rates }], reports.latency_bounds),
      partitions: owned.get(member.name) ?? 0,
      hints: sum(hints.filter(({ target }) => target === member.id).map(({ count }) => count)),
      isRemoved: Boolean(cluster.removed_nodes?.includes(member.id)),
      isPaused: Boolean(cluster.transfers_paused),
      color: COLORS[index % COLORS.length],
    };
  });
  return { cluster, ring, nodes, hasReports, history: extend(previous?.history, nodes, reports.latency_bounds) };
}
