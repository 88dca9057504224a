// The location within the console. It is kept in the URL's fragment, as in `#/keys?prefix=user%2F`.

import { fromPercent, toPercent } from './bytes.js';
import { Store } from './view.js';

function parse() {
  const [page, query = ''] = location.hash.replace(/^#\/?/, '').split('?');
  const pairs = query.replaceAll('+', ' ').split('&').map((pair) => pair.split('='));
  return { page, parameters: Object.fromEntries(pairs.map(([name, value = '']) => [name, fromPercent(value)])) };
}

/** `{page, parameters}`. The parameters are byte strings. */
export const route = new Store(parse());
addEventListener('hashchange', () => route.set(parse()));

/** Returns a query string, without the parameters that are empty. */
export function queryOf(parameters) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  return pairs.length ? `?${pairs.map(([name, value]) => `${name}=${toPercent(String(value))}`).join('&')}` : '';
}

export const link = (page, parameters = {}) => `#/${page}${queryOf(parameters)}`;

export function navigate(page, parameters) {
  location.hash = link(page, parameters);
}
