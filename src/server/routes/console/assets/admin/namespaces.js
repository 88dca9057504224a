// The namespaces, and the form that creates or changes one.

import { get, send } from '../lib/api.js';
import { fromDisplay, fromPercent, toDisplay, toPercent } from '../lib/bytes.js';
import { confirm, Dialog, openDialog, toast } from '../lib/dialogs.js';
import { duration, DURATION_PATTERN, parseDuration, size } from '../lib/format.js';
import { link } from '../lib/route.js';
import { html, useResource, useState } from '../lib/view.js';
import { Badge, Button, Card, Empty, Field, Loaded, Notice, PageHeader, Select, Table } from '../lib/widgets.js';

const REFRESH_MS = 5000;
const DEFAULT = ['', 'Default'];
const TEXT_SETTINGS = ['r', 'w', 'conflicts', 'blind_writes', 'compression'];

/** Stands for the empty JSON Pointer, which indexes the whole value. */
const WHOLE_VALUE = '""';

const pathOf = (prefix) => `admin/namespaces/${toPercent(prefix)}`;
const nameOf = (prefix) => (prefix ? toDisplay(prefix) : 'All keys');
const indexesOf = ({ indexes = [] }) => indexes.map((pointer) => pointer || WHOLE_VALUE);
const isPermanent = ({ consistency, type, partition_segments }) => Boolean(consistency || type || partition_segments);

async function load() {
  const { namespaces, used_bytes } = await get('admin/namespaces');
  return namespaces.map((namespace) => ({
    ...namespace,
    prefix: fromPercent(namespace.prefix),
    used: used_bytes?.[namespace.prefix],
  }));
}

export function NamespacesPage() {
  const resource = useResource(load, [], REFRESH_MS);
  const edit = (namespace) =>
    openDialog(html`<${NamespaceForm} namespace=${namespace} all=${resource.data ?? []} onSaved=${resource.reload} />`);
  const remove = ({ prefix }) =>
    confirm({
      title: 'Remove this namespace?',
      text: html`The settings of <code>${nameOf(prefix)}</code> will be removed. Its keys are not deleted.`,
      action: 'Remove',
      async run() {
        await send('DELETE', pathOf(prefix));
        toast('Removed the namespace');
        resource.reload();
      },
    });
  const columns = {
    Prefix: ({ prefix }) => html`<a class="mono" href=${link('keys', { prefix })}>${nameOf(prefix)}</a>`,
    Consistency: ({ consistency }) =>
      consistency === 'strong' ? html`<${Badge} tone="info">Strong<//>` : html`<${Badge}>Eventual<//>`,
    Type: ({ type }) => type,
    'Partition segments': ({ partition_segments }) => partition_segments,
    Usage: ({ used, max_bytes }) => {
      const text = Number.isFinite(used) ? size(used) : 'Unknown';
      if (max_bytes === undefined) return text;
      return html`${text} of ${size(max_bytes)} ${used >= max_bytes && html`<${Badge} tone="warning">Full<//>`}`;
    },
    Conflicts: ({ conflicts }) => conflicts,
    'Plain writes': ({ blind_writes }) => blind_writes,
    Quorums: ({ r, w, sloppy }) =>
      Object.entries({ r, w, sloppy })
        .filter(([, value]) => value !== undefined)
        .map((pair) => pair.join('='))
        .join(', ') || null,
    TTL: ({ ttl_ms }) => ttl_ms && duration(ttl_ms),
    Compression: ({ compression }) => compression,
    Indexes: (namespace) =>
      namespace.indexes?.length ? indexesOf(namespace).map((pointer) => html`<code>${pointer}</code>${' '}`) : null,
    Actions: (namespace) => html`
      <${Button} onClick=${() => edit(namespace)}>Edit<//>
      <${Button} kind="destructive" disabled=${isPermanent(namespace)} onClick=${() => remove(namespace)}>Remove<//>`,
  };
  return html`
    <${PageHeader} title="Namespaces"
      description="Settings for the keys with a prefix. The longest matching prefix applies.">
      <${Button} kind="primary" icon="plus" onClick=${() => edit()}>New namespace<//>
    <//>
    <${Card}>
      <${Loaded} resource=${resource}>
        ${(namespaces) =>
          namespaces.length
            ? html`<${Table} rows=${namespaces} rowKey=${({ prefix }) => prefix} columns=${columns} />`
            : html`<${Empty} icon="namespaces" title="No namespaces">All keys use the default settings.<//>`}
      <//>
    <//>`;
}

function NamespaceForm({ namespace, all, onSaved }) {
  const old = namespace ?? {};
  const wasStrong = old.consistency === 'strong';
  const [consistency, setConsistency] = useState(old.consistency ?? '');
  const [type, setType] = useState(old.type ?? '');
  const hadSegments = 'partition_segments' in old;
  const [segments, setSegments] = useState(old.partition_segments ?? '');

  async function save({ prefix: typed, ttl, sloppy, indexes, quota, ...settings }) {
    const prefix = old.prefix ?? fromDisplay(typed);
    if (!namespace && all.some((other) => other.prefix === prefix)) throw new Error('This namespace already exists.');
    const pointers = indexes
      .split('\n')
      .map((line) => line.trim())
      .filter(Boolean);
    const wanted = {
      ...Object.fromEntries(TEXT_SETTINGS.map((name) => [name, settings[name] || null])),
      consistency: consistency || null,
      type: type || null,
      partition_segments: segments === '' ? null : Number(segments),
      ttl_ms: parseDuration(ttl) ?? null,
      max_bytes: quota ? Number(quota) : null,
      sloppy: sloppy ? sloppy === 'true' : null,
      indexes: pointers.length ? pointers.map((pointer) => (pointer === WHOLE_VALUE ? '' : pointer)) : null,
    };
    // Another admin may have changed the other settings since the form was opened.
    const isChanged = ([name, value]) => JSON.stringify(value) !== JSON.stringify(old[name] ?? null);
    await send('PATCH', pathOf(prefix), Object.fromEntries(Object.entries(wanted).filter(isChanged)));
    toast('Saved the namespace');
    onSaved();
  }
  const select = (label, name, options, hint) => html`
    <${Field} label=${label} hint=${hint}>
      <${Select} name=${name} options=${[DEFAULT, ...options]} selected=${String(old[name] ?? '')} />
    <//>`;
  const quorum = (label, name) => html`
    <${Field} label=${label} name=${name} defaultValue=${old[name]} placeholder="Default"
      pattern="[0-9]+|one|quorum|local_quorum|all"
      title="A number, one, quorum, local_quorum or all" />`;

  return html`
    <${Dialog} title=${namespace ? `Edit ${nameOf(old.prefix)}` : 'New namespace'} action="Save" onSubmit=${save}>
      ${!namespace && html`<${Field} label="Key prefix" name="prefix" class="mono" placeholder="Empty for all keys" />`}
      <${Field} label="Consistency">
        <${Select} name="consistency" disabled=${wasStrong} value=${consistency}
          onInput=${(event) => setConsistency(event.target.value)}
          options=${[
            ['', 'Eventual, unless inside a strong namespace'],
            ['strong', 'Strong'],
          ]} />
      <//>
      ${consistency === 'strong' && !wasStrong && html`
        <${Notice} tone="warning">
          Strong consistency needs a prefix without keys, and also applies to all longer prefixes.
          <label class="check"><input type="checkbox" required />I understand that this cannot be undone</label>
        <//>`}
      <${Field} label="Type">
        <${Select} name="type" disabled=${wasStrong || 'type' in old} value=${type}
          onInput=${(event) => setType(event.target.value)}
          options=${[
            ['', 'Any value, unless inside a counter namespace'],
            ['counter', 'Counter'],
          ]} />
      <//>
      ${type && !old.type && html`
        <${Notice} tone="warning">
          A type needs a prefix without keys, and also applies to all longer prefixes.
          <label class="check"><input type="checkbox" required />I understand that the type is permanent</label>
        <//>`}
      <${Field} label="Partition segments" name="segments" pattern="[0-9]+" placeholder="None" disabled=${hadSegments}
        hint="With the prefix chat/ and 1, all keys under chat/ROOM/ are stored in one partition."
        value=${segments} onInput=${(event) => setSegments(event.target.value)} />
      ${segments !== '' && !hadSegments && html`
        <${Notice} tone="warning">
          Partition keys need a prefix without keys, and also apply to all longer prefixes.
          <label class="check"><input type="checkbox" required />I understand that partition keys are permanent</label>
        <//>`}
      ${consistency !== 'strong' && html`
        <div class="field-row">${quorum('Read quorum', 'r')}${quorum('Write quorum', 'w')}</div>
        <div class="field-row">
          ${!type && select('Conflicts', 'conflicts', ['auto', 'siblings', 'newest'])}
          ${select('Sloppy quorums', 'sloppy', ['true', 'false'])}
        </div>`}
      <div class="field-row">
        ${!type && select('Plain writes', 'blind_writes', ['overwrite', 'sibling', 'reject'])}
        ${select('Compression', 'compression', ['none', 'lz4', 'zstd'])}
      </div>
      <${Field} label="Default TTL" name="ttl" pattern=${DURATION_PATTERN} placeholder="None"
        hint="For example 30s, 10m or 7d."
        defaultValue=${old.ttl_ms && duration(old.ttl_ms)} />
      <${Field} label="Quota in bytes" name="quota" pattern="[0-9]+" placeholder="Unlimited"
        defaultValue=${old.max_bytes} />
      <${Field} label="Indexes"
        hint=${`One JSON Pointer per line, such as /city, or ${WHOLE_VALUE} for the whole value.`}>
        <textarea name="indexes" rows="2" spellcheck=${false} defaultValue=${indexesOf(old).join('\n')} />
      <//>
    <//>`;
}
