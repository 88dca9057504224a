// The staged layout changes with their plan, and the buttons that apply or discard them.

import { get, send } from '../lib/api.js';
import { confirm, toast } from '../lib/dialogs.js';
import { byName, counted, listed, number, roughly, size } from '../lib/format.js';
import { html, useResource } from '../lib/view.js';
import { Button, Card, Facts, Loaded, Notice, Table } from '../lib/widgets.js';

/** The part of `/admin/layout` that determines the plan. */
const inputsOf = ({ layout, staged, waiting, nodes }) =>
  JSON.stringify([layout.version, staged, waiting, nodes.map(({ up }) => up)]);

export function PendingChanges({ report, onChange }) {
  const plan = useResource(() => get('admin/layout/plan'), [inputsOf(report)]);
  const discard = () =>
    confirm({
      title: 'Discard the staged changes?',
      text: 'The current layout stays as it is.',
      action: 'Discard',
      run: () => send('DELETE', 'admin/layout/changes').then(onChange),
    });
  const apply = () =>
    confirm({
      title: `Apply layout ${plan.data.version.after}?`,
      text: html`
      <div class="stack">
        <${Changes} report=${report} /><${Risks} plan=${plan.data} /><p>An applied change cannot be canceled.</p>
      </div>`,
      action: 'Apply',
      kind: plan.data.nodes.some((node) => node.dead) ? 'danger' : 'primary',
      async run() {
        // The node applies whatever is staged, and another operator may have added to that.
        if (describe(await get('admin/layout')).join() !== describe(report).join()) {
          throw new Error(
            'Nothing was applied, because the pending changes are different now. Cancel, and review them.',
          );
        }
        const { layout_version } = await send('POST', 'admin/layout/apply');
        toast(`Applied layout ${layout_version}`);
        onChange();
      },
    });
  const actions = html`
    ${report.staged && html`<${Button} kind="destructive" onClick=${discard}>Discard<//>`}
    <${Button} kind="primary" disabled=${!plan.data} onClick=${apply}>Apply<//>`;
  return html`
    <${Card} title="Pending changes" actions=${actions}>
      <div class="card-body"><${Changes} report=${report} /></div>
      <${Loaded} resource=${plan}>${(data) => html`<${Plan} plan=${data} />`}<//>
    <//>`;
}

const Changes = ({ report }) =>
  html`<ol class="changes">${describe(report).map((text) => html`<li>${text}</li>`)}</ol>`;

function describe({ layout, staged, waiting }) {
  const changes = (staged?.changes ?? []).map((change) => Object.entries(change)[0]);
  const known = [...layout.nodes, ...changes.map(([, details]) => details.new ?? details.node)];
  const name = (id) => known.find((node) => node?.id === id)?.name ?? 'an unknown node';
  const dead = (declared) => (declared === 'dead' ? ', and declare it dead' : '');
  const texts = {
    join: ({ node }) => `Add ${node.name} with weight ${node.capacity}${node.zone && ` in zone ${node.zone}`}`,
    leave: ({ node, declared }) => `Remove ${name(node)}${dead(declared)}`,
    replace: ({ old, new: added, declared }) => `Let ${added.name} replace ${name(old)}${dead(declared)}`,
    weight: ({ node, capacity }) => `Set the weight of ${name(node)} to ${capacity}`,
    zone: ({ node, zone }) => (zone ? `Move ${name(node)} to zone ${zone}` : `Remove ${name(node)} from its zone`),
    shards: ({ groups }) => `Use the static shards ${listed(groups.map((group) => group.name))}`,
    replicas: (replicas) => `Keep ${counted(replicas, 'replica')} of each key`,
  };
  const addsWaiting = !changes.some(([kind]) => ['join', 'leave', 'replace', 'shards'].includes(kind));
  return [
    ...changes.map(([kind, details]) => texts[kind](details)),
    ...(addsWaiting ? waiting : []).map((node) => `Add ${node}, which is waiting to join`),
  ];
}

const arrow = ({ before, after }) => (before === after ? after : `${before} → ${after}`);
const withSize = (count, bytes) => (count && bytes ? `${number(count)} (${size(bytes)})` : number(count));

function Plan({ plan }) {
  const facts = {
    'Replicas per key': arrow(plan.copies),
    'Zones per key': arrow(plan.spread),
    'Partition copies to transfer': withSize(plan.moves, plan.bytes),
    'Estimated time': plan.moves && plan.seconds !== null ? roughly(plan.seconds * 1000) : null,
  };
  const count = (ownership) => number(ownership?.partitions ?? 0);
  const columns = {
    Node: ({ name }) => html`<b>${name}</b>`,
    Zone: ({ zone }) => zone || null,
    Weight: ({ capacity }) => capacity,
    Partitions: ({ ownership: { before, after } }) => arrow({ before: count(before), after: count(after) }),
    Receives: (node) => withSize(node.receives, node.bytes_in),
    Sends: (node) => withSize(node.sends, node.bytes_out),
    Drops: (node) => number(node.drops),
  };
  return html`
    <div class="card-body"><${Risks} plan=${plan} /><${Facts} items=${facts} /></div>
    <${Table} rows=${plan.nodes.toSorted(byName)} rowKey=${({ id }) => id} columns=${columns}
      numeric=${Object.keys(columns).slice(2)} />`;
}

function Risks({ plan: { risk, blocked_by, copies, replicas, unavailable, nodes } }) {
  const harms = (impact) => impact && impact.reads + impact.writes + impact.copies > 0;
  const critical = (phase) =>
    nodes
      .toSorted(byName)
      .filter(({ loss }) => harms(loss?.[phase]))
      .map(({ name }) => name);
  const phases = Map.groupBy(['during', 'after'], (phase) => listed(critical(phase), 'disjunction'));
  const running = nodes.filter(({ dead, up }) => dead && up);
  const risks = [
    ...running.map(({ name }) => [
      'danger',
      `${name} is up, but this change declares it dead. It hands over no data, and can never return. ` +
        'To remove it safely, discard the change, and stage it without declaring the node dead.',
    ]),
    risk.no_copy.length && [
      'danger',
      `No complete replica of ${counted(risk.no_copy.length, 'partition')} survives. Their data will be lost.`,
    ],
    risk.below_quorum.length && [
      'danger',
      `Recent writes in ${counted(risk.below_quorum.length, 'partition')} may be lost.`,
    ],
    (harms(unavailable.during) || harms(unavailable.after)) && [
      'danger',
      'Some partitions will lack a quorum, even if no further node fails.',
    ],
    blocked_by.length && ['warning', `The change will wait for ${listed(blocked_by)} to return or be declared dead.`],
    copies.after < replicas.after && [
      'warning',
      `${counted(copies.after, 'node')} cannot hold ${replicas.after} replicas.`,
    ],
    ...[...phases].map(
      ([names, when]) =>
        names && ['warning', `If ${names} fails ${when.join(' or ')} the change, some partitions will lack a quorum.`],
    ),
  ].filter(Boolean);
  if (risks.length === 0) risks.push(['ok', 'Any one node can fail during or after the change.']);
  return risks.map(([tone, text]) => html`<${Notice} tone=${tone}>${text}<//>`);
}
