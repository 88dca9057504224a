// The recent events of the cluster.

import { can, get } from '../lib/api.js';
import { dateAndTime } from '../lib/format.js';
import { html, useResource } from '../lib/view.js';
import { Card, Empty, Icon, Loaded, Time } from '../lib/widgets.js';
import { reworded } from '../lib/wording.js';

const REFRESH_MS = 2000;

/** The kinds of events for each tone. All others are shown as information. */
const TONES = {
  danger: ['down', 'full', 'disk_stalled', 'corruption'],
  warning: ['stopped', 'not_ready'],
  ok: ['up', 'ready', 'space_recovered', 'disk_recovered', 'layout_finished'],
};

/** Returns a resource with the response of `/cluster/events`, which needs a grant without a prefix. */
export const useEvents = () =>
  useResource(async () => (can('metrics') ? get('cluster/events') : undefined), [], REFRESH_MS);

/** Lists the events of the node with the id `node`, or all events. */
export function Events({ resource, node }) {
  const list = ({ events }) => {
    const shown = events.filter((event) => !node || event.node === node);
    if (shown.length === 0) return html`<${Empty} icon="info" title="No recent events" />`;
    return html`<ul class="events" tabindex="0">${shown.map((event) => html`<${Entry} ...${event} />`)}</ul>`;
  };
  // Once there is data, the console itself reports that the node does not respond.
  const loaded = resource.data ? { data: resource.data } : resource;
  return html`<${Card} title="Recent events"><${Loaded} resource=${loaded}>${list}<//><//>`;
}

function Entry({ time, kind, message }) {
  const tone = Object.keys(TONES).find((name) => TONES[name].includes(kind)) ?? 'info';
  return html`
    <li class=${tone}>
      <${Icon} name=${tone} /><span>${reworded(message)}</span><small><${Time} value=${time} /> · ${dateAndTime(time)}</small>
    </li>`;
}
