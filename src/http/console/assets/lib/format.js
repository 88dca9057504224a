// Numbers, sizes, durations and times as text.

import { serverNow } from './api.js';

const DURATION_UNITS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

export const number = (value) => value.toLocaleString('en');
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? '' : 's'}`;
export const listed = (words, type = 'conjunction') => new Intl.ListFormat('en-GB', { type }).format(words);

/** Orders objects by name, with `node2` before `node10`. */
export const byName = (a, b) => a.name.localeCompare(b.name, 'en', { numeric: true });

/** Three significant digits, as in `0.25`, `812` and `1.53K`. */
export const compact = (value) => value.toLocaleString('en', { notation: 'compact', maximumSignificantDigits: 3 });

export const percent = (fraction) => (fraction > 0 && fraction < 0.01 ? '<1%' : `${Math.round(fraction * 100)}%`);

export function size(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  const scaled = bytes / 1024 ** power;
  return `${power === 0 || scaled >= 100 ? Math.round(scaled) : scaled.toFixed(1)} ${units[power]}`;
}

export const milliseconds = (ms) => (Math.abs(ms) < 1000 ? `${compact(ms)} ms` : `${compact(ms / 1000)} s`);

/** Rounds to the largest unit, as in `3 min`. */
export function roughly(ms) {
  const [unit, unitMs] = Object.entries(DURATION_UNITS).find(([name, length]) => ms >= length || name === 's');
  return `${Math.round(ms / unitMs)} ${unit === 'm' ? 'min' : unit}`;
}

/** The date and the time in the browser's zone, as in `3 Feb 2030, 14:05:09`. */
export const dateAndTime = (timestamp) =>
  new Date(timestamp).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });

export function relative(timestamp) {
  const ms = Date.parse(timestamp) - serverNow();
  if (Math.abs(ms) < 2000) return 'now';
  return ms < 0 ? `${roughly(-ms)} ago` : `in ${roughly(ms)}`;
}

/** The `pattern` of an input field for `parseDuration`. */
export const DURATION_PATTERN = '([0-9]+([.][0-9]+)? ?(ms|s|m|h|d|w|y) ?)+';

/** Returns the exact duration in the syntax of the API, as in `90s`. */
export function duration(ms) {
  const [unit, unitMs] = Object.entries(DURATION_UNITS).find(([, length]) => ms % length === 0);
  return `${ms / unitMs}${unit}`;
}

/** Returns milliseconds, or undefined for an empty text. */
export function parseDuration(text) {
  if (!text) return undefined;
  const units = { ...DURATION_UNITS, w: 7 * DURATION_UNITS.d, y: 365.25 * DURATION_UNITS.d };
  const terms = [...text.matchAll(/([\d.]+) ?([a-z]+)/g)];
  return Math.round(terms.reduce((ms, [, number, unit]) => ms + number * units[unit], 0));
}
