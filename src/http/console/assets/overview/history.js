// The points of the charts: the samples that the nodes have recorded, followed by one point for each recent poll.

import { get } from '../lib/api.js';
import { queryOf } from '../lib/route.js';
import { useResource, useStore, visible } from '../lib/view.js';

const REFRESH_MS = 20_000;

/** The points of polls are kept this long. Recorded samples then replace them. */
const POLLED_SECONDS = 300;

/** After a longer pause, such as in a hidden tab, recorded samples replace all earlier polls. */
const MAX_PAUSE_SECONDS = 10;

export const sum = (numbers) => numbers.reduce((total, each) => total + each, 0);

/** Applies `operation` to each pair of numbers in two objects of the same shape. A missing number in `b` is 0. */
function combine(a, b, operation) {
  if (typeof a === 'number') return operation(a, b ?? 0);
  const entries = Object.entries(a).map(([name, value]) => [name, combine(value, b?.[name], operation)]);
  return Array.isArray(a) ? entries.map(([, value]) => value) : Object.fromEntries(entries);
}

/** Returns the work per second between two reports of one process, or undefined. */
export function ratesBetween(before, after) {
  const seconds = (after?.uptime_ms - before?.uptime_ms) / 1000;
  if (!(seconds > 0 && seconds <= MAX_PAUSE_SECONDS)) return undefined;
  return combine(after.totals, before.totals, (now, then) => Math.max(now - then, 0) / seconds);
}

/** Appends the sums over `nodes` to the points of the earlier polls. */
export function extend(points = [], nodes, bounds) {
  const time = Date.now() / 1000;
  const total = (all) => all.filter(Boolean).reduce((sums, each) => combine(each, sums, (a, b) => a + b), undefined);
  const [rates, resources] = [nodes.map((node) => node.rates), nodes.map((node) => node.report?.resources)].map(total);
  const kept = time - points.at(-1)?.time > MAX_PAUSE_SECONDS ? [] : points;
  return [...kept.filter((old) => old.time > time - POLLED_SECONDS), pointOf(time, { rates, resources }, bounds)];
}

/** `time` is in seconds of the browser's clock. A figure that was not measured is null or absent. */
function pointOf(time, { rates, resources }, bounds) {
  const point = { time, ...resources, roundTrip: resources?.round_trip_us / 1000 || null };
  if (!rates) return point;
  const { latency, sync_latency: syncs, ...figures } = rates;
  return {
    ...point,
    ...figures,
    total: rates.reads + rates.writes + rates.other,
    p50: quantile(latency, bounds, 0.5),
    p99: quantile(latency, bounds, 0.99),
    syncP50: quantile(syncs, bounds, 0.5),
    syncP99: quantile(syncs, bounds, 0.99),
  };
}

/** Returns `{points, error}` for the last hour of the node with the id `node`, or of all nodes. */
export function useHistory(polled, node) {
  const isVisible = useStore(visible);
  const { data = [], error } = useResource(async () => (isVisible ? load(node) : []), [node, isVisible], REFRESH_MS);
  // The first poll has no rates, and would interrupt the lines.
  const recent = polled.length > 1 ? polled.slice(1) : polled;
  // A slow node misses polls, but its samples still arrive.
  const missed = recent.findLast((point) => point.total === undefined);
  const recorded = data.filter(({ time }) => time < (missed ?? recent[0]).time);
  return { points: [...recorded, ...recent.filter(({ time }) => time > (recorded.at(-1)?.time ?? 0))], error };
}

async function load(node) {
  const { now, interval_ms: interval, latency_bounds: bounds, samples } = await get(`cluster/history${queryOf({ node })}`);
  const offset = Date.now() - Date.parse(now);
  return samples.flatMap((sample, index) => {
    const [time, next] = [sample.time, samples[index + 1]?.time ?? now].map((text) => Date.parse(text) + offset);
    // A point without figures interrupts the lines.
    const gap = next - time > 1.5 * interval ? [{ time: (time + interval) / 1000 }] : [];
    return [pointOf(time / 1000, sample, bounds), ...gap];
  });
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
