// Describes the health of the cluster, and the further failure that it would survive.
//
// A partition counts as available while a majority of its replicas is up and complete. Strong keys need that, and so do
// the default quorums without fallbacks.

import { counted, listed, percent } from '../lib/format.js';

const MAX_NAMES = 3;
const MAX_PARTITIONS = 16;

export const isUp = (node) => node.state === 'alive' || node.state === 'suspect';

const named = (nodes) =>
  nodes.length > MAX_NAMES ? counted(nodes.length, 'node') : listed(nodes.map(({ name }) => name));
const are = (nodes) => `${named(nodes)} ${nodes.length === 1 ? 'is' : 'are'}`;

/** Returns `{tone, sentence, notes}`. The notes describe problems of single nodes. */
export function assess({ cluster, nodes, ring, hasReports }) {
  const owners = nodes.filter((node) => node.partitions > 0);
  const down = owners.filter((node) => !isUp(node));
  const { spare, consequence } = tolerance(owners, ring);
  const unavailable = unavailableKeys(nodes);
  const differences = (cluster?.setting_differences ?? []).map(noteOnSetting);
  const notes = [...unavailable, ...differences, ...(hasReports ? nodes.filter(isUp).flatMap(notesOn) : [])];
  for (const name of cluster?.slow_nodes ?? []) {
    notes.push(`${name} is slow, so other nodes coordinate in its place. Check its CPU and memory.`);
  }
  for (const warning of cluster?.limited_quorums ?? []) notes.push(`The ${warning}.`);
  for (const id of cluster?.unfinished_restores ?? []) {
    const remedy = `If it has stopped, repeat it, or run dunlin restore --abandon ${id}`;
    notes.push(`A restore is unfinished, so its keys are unavailable. ${remedy}.`);
  }
  const blocked = cluster?.layout_blocked;
  if (blocked) notes.push(`The layout change waits for ${listed(blocked.nodes)}. Remedy: ${blocked.remedy}.`);
  for (const { problem, remedy } of cluster?.certificate_problems ?? []) notes.push(`${problem}. Remedy: ${remedy}.`);
  if (spare < 0)
    notes.unshift('Strong and strict requests for these keys fail. Sloppy requests use fallbacks, if there are any.');
  const ending = unavailable.length && spare >= 0 ? ', but some keys are unavailable' : consequence;
  const allUp = owners.length === 1 ? 'The only node is up' : `All ${owners.length} nodes are up`;
  return {
    tone: spare < 0 || unavailable.length ? 'danger' : down.length || notes.length ? 'warning' : 'ok',
    sentence: `${down.length ? `${are(down)} down` : allUp}${ending}.`,
    notes,
  };
}

function noteOnSetting({ setting, values }) {
  const parts = values.map(({ value, nodes }) => `${value} on ${listed(nodes)}`);
  return `${setting} differs between nodes: ${parts.join('; ')}.`;
}

/** Returns one note for each problem that any node reports. */
function unavailableKeys(nodes) {
  const entries = nodes.filter(isUp).flatMap(({ report }) => report?.unavailable ?? []);
  return [...Map.groupBy(entries, ({ problem }) => problem)].map(([problem, group]) => {
    const all = [...new Set(group.flatMap(({ partitions }) => partitions))].sort((a, b) => a - b);
    const first = `${all.slice(0, MAX_PARTITIONS).join(', ')}${all.length > MAX_PARTITIONS ? ', …' : ''}`;
    return `In ${counted(all.length, 'partition')} (${first}), ${problem}. Remedy: ${group[0].remedy}.`;
  });
}

/** `spare` is the number of further nodes that may fail, whichever they are. */
function tolerance(owners, ring) {
  const majority = Math.floor(ring.replicas / 2) + 1;
  const usable = new Map(
    owners.filter(isUp).map((node) => [node.name, { zone: node.zone, bootstrapping: bootstrappingOf(node) }]),
  );
  const rows = ring.partitions.map(({ partition, primaries }) =>
    primaries.map((name) => usable.get(name)).filter((replica) => replica && !replica.bootstrapping.has(partition)),
  );
  const spare = rows.reduce((least, row) => Math.min(least, row.length), ring.replicas) - majority;
  const keysIn = (partitions) =>
    partitions === rows.length ? 'all keys' : `${percent(partitions / rows.length)} of the keys`;

  if (spare < 0) {
    const lacking = rows.filter((row) => row.length < majority).length;
    return { spare, consequence: `, and ${keysIn(lacking)} lack a quorum of replicas` };
  }
  if (spare === 0) {
    const critical = Map.groupBy(rows.filter((row) => row.length === majority).flat(), (replica) => replica);
    const worst = Math.max(...[...critical.values()].map((partitions) => partitions.length));
    const failure = owners.every(isUp) ? ', but one failure' : '; every key is available, but one more failure';
    return { spare, consequence: `${failure} could leave ${keysIn(worst)} without a quorum` };
  }
  const zones = new Set(owners.map((node) => node.zone));
  const survivesZone = (zone) => rows.every((row) => row.filter((replica) => replica.zone !== zone).length >= majority);
  const further = owners.every(isUp) ? '' : ' more';
  const failures = spare === 1 ? `any one${further} node` : `any ${spare}${further} nodes`;
  const orZone = [...zones].every(survivesZone) ? ' or any one zone' : '';
  return { spare, consequence: `, and every key stays available after the failure of ${failures}${orZone}` };
}

/** During a layout change, the previous owners still serve the partitions that a node is copying. */
const bootstrappingOf = ({ report }) => new Set(report?.live_layouts === 1 ? report.partitions_bootstrapping : []);

export function notesOn({ name, state, report }) {
  if (state === 'suspect') return [`${name} has missed probes of the failure detector.`];
  if (!report) return [`${name} did not send its status in time.`];
  if (!report.ready) return [`${name} is not ready: ${report.reasons.join('; ')}.`];
  if (report.full) return [`${name} is full and refuses puts. Delete data or add space.`];
  if (report.bootstrap_percent !== null)
    return [`${name} is copying its partitions: ${report.bootstrap_percent}% done.`];
  if (report.missing_votes)
    return [`${name} does not vote on strong keys in ${counted(report.missing_votes, 'partition')}.`];
  return [];
}
