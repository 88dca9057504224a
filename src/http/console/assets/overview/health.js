// Describes the health of the cluster, and the further failure that it would survive.
//
// A partition counts as available while a majority of its replicas is up and complete. Strong keys need that, and so do
// the default quorums without fallbacks.

import { counted, listed, percent } from '../lib/format.js';
import { reworded } from '../lib/wording.js';

const MAX_NAMES = 3;
const MAX_PARTITIONS = 16;

/** A removed node stops by itself, so it is neither up nor absent. */
export const isUp = (node) => !node.isRemoved && (node.state === 'alive' || node.state === 'suspect');
export const isAbsent = (node) => !node.isRemoved && !isUp(node);

const named = (nodes) =>
  nodes.length > MAX_NAMES ? counted(nodes.length, 'node') : listed(nodes.map(({ name }) => name));
const are = (nodes) => `${named(nodes)} ${nodes.length === 1 ? 'is' : 'are'}`;

/** Returns `{tone, sentence, notes}`. The notes describe problems of single nodes. */
export function assess({ cluster, nodes, ring, hasReports }) {
  const owners = nodes.filter((node) => node.partitions > 0);
  const down = owners.filter((node) => !isUp(node));
  const isMinority = (some) => 2 * some.length <= owners.length;
  const isCutOff = Boolean(cluster) && isMinority(owners.filter(isUp));
  const silent = owners.filter((node) => !node.report);
  // A node that resumes from a pause still has the states from before it, but no connections.
  if (hasReports && !isCutOff && isMinority(owners.filter((node) => node.report))) {
    const sentence = `${cluster.node.name} has no contact with ${named(silent)}, so its view may be out of date.`;
    return { tone: 'warning', sentence, notes: ['If this lasts, open the console of another node.'] };
  }
  const { spare, consequence } = tolerance(owners, ring);
  const { unavailable, lostContacts } = reportedProblems(nodes);
  const notes = [
    ...unavailable,
    ...lostContacts,
    ...(hasReports ? nodes.filter(isUp).flatMap(notesOn) : []),
    ...(cluster ? notesOnCluster(cluster, nodes) : []),
  ];
  if (spare < 0)
    notes.unshift('Strong and strict requests for these keys fail. Sloppy requests use fallbacks, if there are any.');
  if (isCutOff)
    notes.unshift(`${cluster.node.name} reaches no majority, so it may be cut off itself. Check another node.`);
  const ending = unavailable.length && spare >= 0 ? ', but some keys are unavailable' : consequence;
  const allUp = owners.length === 1 ? 'The only node is up' : `All ${owners.length} nodes are up`;
  const viewpoint = isCutOff ? `As ${cluster.node.name} sees it, ` : '';
  return {
    tone: spare < 0 || unavailable.length ? 'danger' : down.length || notes.length ? 'warning' : 'ok',
    sentence: `${viewpoint}${down.length ? `${are(down)} down` : allUp}${ending}.`,
    notes,
  };
}

/** Returns those of the nodes with these `names` that have just sent a report, whatever any node says about them. */
const responding = (names, nodes) => nodes.filter((node) => node.report && names.includes(node.name));

function notesOnCluster(cluster, nodes) {
  const notes = cluster.setting_differences.map(noteOnSetting);
  for (const name of cluster.slow_nodes) {
    notes.push(`${name} is slow, so other nodes coordinate in its place. Check its CPU and memory.`);
  }
  for (const warning of cluster.limited_quorums ?? []) notes.push(`The ${reworded(warning)}.`);
  for (const id of cluster.unfinished_restores ?? []) {
    const remedy = `If it has stopped, repeat it, or run dunlin restore --abandon ${id}`;
    notes.push(`A restore is unfinished, so its keys are unavailable. ${remedy}.`);
  }
  const blocked = cluster.layout_blocked;
  if (blocked && responding(blocked.nodes, nodes).length === 0) {
    notes.push(`The layout change waits for ${listed(blocked.nodes)}. Remedy: ${reworded(blocked.remedy)}.`);
  }
  for (const { problem, remedy } of cluster.certificate_problems) notes.push(`${problem}. Remedy: ${reworded(remedy)}.`);
  return notes;
}

function noteOnSetting({ setting, values }) {
  const parts = values.map(({ value, nodes }) => `${value} on ${listed(nodes)}`);
  return `${setting} differs between nodes: ${parts.join('; ')}.`;
}

/**
 * Returns notes on the keys that nodes report as `unavailable`. A problem that names nodes that do respond is not the
 * cluster's, and its remedy would harm them, so it becomes one of the `lostContacts`.
 */
function reportedProblems(nodes) {
  const entries = [];
  const lostContacts = new Set();
  for (const { name, report } of nodes.filter(isUp)) {
    for (const entry of report?.unavailable ?? []) {
      const [, missed = ''] = entry.problem.split(' without ');
      const running = responding(missed.split(', '), nodes);
      if (running.length) lostContacts.add(`${name} has no contact with ${named(running)}, which ${running.length === 1 ? 'is' : 'are'} up.`);
      else entries.push(entry);
    }
  }
  return { unavailable: notesOnKeys(entries), lostContacts };
}

/** Returns one note for each problem. */
function notesOnKeys(entries) {
  return [...Map.groupBy(entries, ({ problem }) => problem)].map(([problem, group]) => {
    const all = [...new Set(group.flatMap(({ partitions }) => partitions))].sort((a, b) => a - b);
    const first = `${all.slice(0, MAX_PARTITIONS).join(', ')}${all.length > MAX_PARTITIONS ? ', …' : ''}`;
    return `In ${counted(all.length, 'partition')} (${first}), ${problem}. Remedy: ${reworded(group[0].remedy)}.`;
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

export function notesOn({ name, state, report, isPaused }) {
  if (state === 'suspect') return [`${name} has missed probes of the failure detector.`];
  if (!report) return [`${name} did not send its status in time.`];
  if (!report.ready) return [`${name} is not ready: ${report.reasons.map(reworded).join('; ')}.`];
  if (report.full) return [`${name} is full and refuses puts. Delete data or add space.`];
  if (report.bootstrap_percent !== null && isPaused)
    return [`Transfers are paused, so ${name} stays at ${report.bootstrap_percent}%. Resume them on the Layout page.`];
  if (report.bootstrap_percent !== null)
    return [`${name} is copying its partitions: ${report.bootstrap_percent}% done.`];
  if (report.missing_votes)
    return [`${name} does not vote on strong keys in ${counted(report.missing_votes, 'partition')}.`];
  return [];
}
