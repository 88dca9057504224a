// The layout: its nodes, the form that stages a change, and the progress of an applied change.

import { get, send } from '../lib/api.js';
import { Dialog, openDialog, reportingErrors, showSecret, toast } from '../lib/dialogs.js';
import { byName, counted, number } from '../lib/format.js';
import { html, useResource, useState } from '../lib/view.js';
import { Badge, Button, Card, Field, Loaded, Notice, PageHeader, Select, Table } from '../lib/widgets.js';
import { isUp } from '../overview/health.js';
import { NodeState } from '../overview/page.js';
import { PendingChanges } from './plan.js';

const REFRESH_MS = 1000;

export function LayoutPage({ monitor }) {
  const resource = useResource(() => get('admin/layout'), [], REFRESH_MS);
  const members = monitor.data?.nodes ?? [];
  const stage = (node) =>
    openDialog(
      html`<${ChangeForm} layout=${resource.data.layout} members=${members} node=${node}
        onStaged=${resource.reload} />`,
    );
  return html`
    <${PageHeader} title="Layout"
      description="The assignment of partitions to nodes. Stage changes, review the plan, and apply it.">
      <${Button} onClick=${reportingErrors(invite)}>Invite a node<//>
      <${Button} kind="primary" icon="plus" disabled=${!resource.data} onClick=${() => stage()}>Stage a change<//>
    <//>
    <${Loaded} resource=${resource}>
      ${(report) => html`
        ${(report.live.length > 1 || report.transfers === 'paused') && html`
          <${Progress} report=${report} members=${members} onChange=${resource.reload} />`}
        ${(report.staged || report.waiting.length > 0) && html`
          <${PendingChanges} report=${report} onChange=${resource.reload} />`}
        <${CurrentLayout} layout=${report.layout} members=${members} onStage=${stage} />`}
    <//>`;
}

async function invite() {
  const { ticket } = await send('POST', 'admin/tickets', {});
  showSecret({
    title: 'Invite a node',
    label: 'Run this on each new machine',
    secret: `dunlin serve --join ${ticket}`,
    text: 'The ticket is valid for an hour. Treat it like a password. New nodes appear here as pending changes.',
  });
}

function CurrentLayout({ layout, members, onStage }) {
  const owned = layout.nodes.map(() => 0);
  // A row lists the primaries, and then the fallbacks.
  for (const index of layout.rows.flatMap((row) => row.slice(0, layout.replicas))) owned[index]++;
  const rows = layout.nodes.map((node, index) => ({ ...node, partitions: owned[index] })).sort(byName);
  const columns = {
    Node: ({ name }) => html`<b>${name}</b>`,
    State: ({ name }) => {
      const member = members.find((candidate) => candidate.name === name);
      return member && html`<${NodeState} node=${member} />`;
    },
    'Peer address': ({ address }) => address,
    Zone: ({ zone }) => zone || null,
    ...(layout.groups?.length && { Shard: ({ id }) => layout.groups.find(({ nodes }) => nodes.includes(id))?.name }),
    Weight: ({ capacity }) => capacity,
    Partitions: ({ partitions }) => number(partitions),
    Actions: ({ name }) => html`<${Button} onClick=${() => onStage(name)}>Change<//>`,
  };
  const sizes = `${counted(layout.partitions, 'partition')} · ${counted(layout.replicas, 'replica')}`;
  const summary = html`<small>Version ${layout.version} · ${sizes}</small>`;
  return html`
    <${Card} title="Current layout" actions=${summary}>
      <${Table} rows=${rows} rowKey=${({ name }) => name} columns=${columns} numeric=${['Weight', 'Partitions']} />
    <//>`;
}

function Progress({
  report: {
    layout: { version },
    live,
    nodes,
    transfers,
  },
  members,
  onChange,
}) {
  const isPaused = transfers === 'paused';
  const toggle = reportingErrors(() => send('POST', `admin/layout/${isPaused ? 'resume' : 'pause'}`).then(onChange));
  const actions = html`<${Button} onClick=${toggle}>${isPaused ? 'Resume transfers' : 'Pause transfers'}<//>`;
  // Null or undefined for a node that has nothing to copy.
  const bootstrapOf = ({ name }) => members.find((member) => member.name === name)?.report?.bootstrap_percent;
  const columns = {
    Node: ({ name }) => html`<b>${name}</b>`,
    Step: (node) => {
      if (node.sync_acknowledged >= version) return html`<${Badge} tone="ok">Done<//>`;
      if (!node.up) return html`<${Badge} tone="danger">Unreachable<//>`;
      if (node.synced >= version) return html`<${Badge}>Waiting for the others<//>`;
      return html`<${Badge} tone="info">${bootstrapOf(node) == null ? 'Switching over' : 'Copying data'}<//>`;
    },
    Data: (node) => {
      const percent = node.synced >= version ? 100 : bootstrapOf(node);
      if (percent == null) return null;
      return html`<progress aria-label="Data of ${node.name}" max="100" value=${percent} /> ${percent}%`;
    },
  };
  return html`
    <${Card} title=${live.length > 1 ? `Changing to layout ${version}` : 'Transfers'} actions=${actions}>
      ${isPaused && html`
        <${Notice} tone="warning">Transfers are paused, so no node can finish copying its partitions.<//>`}
      ${live.length > 1 && html`
        <${Table} rows=${nodes.toSorted(byName)} rowKey=${({ name }) => name} columns=${columns} />`}
    <//>`;
}

function ChangeForm({ layout, members, node: initialNode, onStaged }) {
  const owners = layout.nodes.toSorted(byName).map(({ name }) => name);
  const outsiders = members.filter((member) => isUp(member) && !owners.includes(member.name)).map(({ name }) => name);
  const [change, setChange] = useState('weight');
  const [name, setName] = useState(initialNode ?? owners[0]);
  const [isDead, setDead] = useState(false);
  const node = layout.nodes.find((candidate) => candidate.name === name);
  const changes = [
    ['weight', 'Change the weight of a node'],
    ['zone', 'Move a node to another zone'],
    ['leave', 'Remove a node'],
    ...(outsiders.length
      ? [
          ['join', 'Add a node'],
          ['replace', 'Replace a node'],
        ]
      : []),
    ['replicas', 'Change the number of replicas'],
  ];
  const removes = change === 'leave' || change === 'replace';

  async function stage({ capacity, replicas, ...fields }) {
    const numbers = { capacity: capacity && Number(capacity), replicas: replicas && Number(replicas) };
    await send('POST', 'admin/layout/changes', { ...fields, ...numbers, dead: removes ? isDead : undefined });
    toast('Staged the change');
    onStaged();
  }
  const weight = (value) => html`
    <${Field} key="weight ${name}" label="Weight" name="capacity" type="number" min="1" max="1000" required
      defaultValue=${value}
      hint="A node's share of the data is proportional to its weight." />`;

  return html`
    <${Dialog} title="Stage a change" action="Stage" onSubmit=${stage}>
      <${Field} label="Change" hint="Nothing changes until you apply the plan.">
        <${Select} name="change" options=${changes} value=${change}
          onInput=${(event) => setChange(event.target.value)} />
      <//>
      ${change === 'join' && html`
        <${Field} label="Node"><${Select} name="node" options=${outsiders} /><//>${weight(1)}`}
      ${change !== 'join' && change !== 'replicas' && html`
        <${Field} label="Node">
          <${Select} name="node" options=${owners} value=${name} onInput=${(event) => setName(event.target.value)} />
        <//>`}
      ${change === 'weight' && weight(node.capacity)}
      ${change === 'zone' && html`<${Field} key="zone ${name}" label="Zone" name="zone" defaultValue=${node.zone} />`}
      ${change === 'replace' && html`<${Field} label="Replacement"><${Select} name="by" options=${outsiders} /><//>`}
      ${change === 'replicas' && html`
        <${Field} label="Replicas" name="replicas" type="number" min="1" max="9" required
          defaultValue=${layout.replicas} />`}
      ${removes && html`
        <label class="check">
          <input type="checkbox" checked=${isDead} onInput=${(event) => setDead(event.target.checked)} />
          Declare the node dead
        </label>`}
      ${removes && isDead && html`
        <${Notice} tone="warning">Stop the node first. It can never return, and data that only it holds is lost.<//>`}
    <//>`;
}
