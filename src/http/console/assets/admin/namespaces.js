// The namespaces, and the form that creates or changes one.

import { ApiError, get, IF_ABSENT, send } from '../lib/api.js';
import { fromDisplay, fromPercent, fromTypedPrefix, toDisplay, toPercent } from '../lib/bytes.js';
import { Dialog, openDialog, toast } from '../lib/dialogs.js';
import { duration, DURATION_PATTERN, parseDuration, size } from '../lib/format.js';
import { link } from '../lib/route.js';
import { html, useResource, useState } from '../lib/view.js';
import { Badge, Button, Card, Empty, Field, Loaded, Notice, PageHeader, Select, Table } from '../lib/widgets.js';

const REFRESH_MS = 5000;
const DEFAULT = ['', 'Inherited'];
const TEXT_SETTINGS = ['r', 'w', 'conflicts', 'blind_writes', 'compression'];

/** Stands for the empty JSON Pointer, which indexes the whole value. */
const WHOLE_VALUE = '""';

const pathOf = (prefix) => `admin/namespaces/${toPercent(prefix)}`;
const nameOf = (prefix) => (prefix ? toDisplay(prefix) : 'All keys');
const indexesOf = ({ indexes = [] }) => indexes.map((pointer) => pointer || WHOLE_VALUE);
const ttlOf = ({ ttl_ms }) => (Number.isFinite(ttl_ms) ? duration(ttl_ms) : ttl_ms);
const historyOf = ({ history_ms }) => history_ms && duration(history_ms);

async function load() {
  const { namespaces, used_bytes } = await get('admin/namespaces');
  return namespaces.map((namespace) => ({
    ...namespace,
    prefix: fromPercent(namespace.prefix),
    used: used_bytes?.[namespace.prefix],
  }));
}

/** Another admin may have removed the namespace, which these changes alone must not bring back. */
async function update(prefix, changes, query) {
  const body = { namespaces: { [toPercent(prefix)]: changes }, must_exist: true };
  await send('PATCH', `admin/namespaces${query}`, body).catch((error) => {
    throw error.status === 404 ? new Error('Nothing was saved, because the namespace has been removed.') : error;
  });
}

/** The node asks only if keys exist, but a blank field is as likely to be a mistake in an empty cluster. */
async function askAboutAllKeys(changes) {
  await send('PATCH', 'admin/namespaces', { namespaces: { '': changes }, dry_run: true });
  const detail = 'nothing was changed, because the prefix is empty, so these settings would apply to all keys of the cluster';
  throw new ApiError({ status: 409, code: 'confirmation_required', detail });
}

/** Returns the settings that the fields of a `NamespaceForm` stand for. Those that are not set are null. */
function settingsOf({ consistency, type, segments, ttl, history, sloppy, indexes, quota, ...texts }) {
  const pointers = indexes
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean);
  return {
    ...Object.fromEntries(TEXT_SETTINGS.map((name) => [name, texts[name] || null])),
    consistency: consistency || null,
    type: type || null,
    partition_segments: segments ? Number(segments) : null,
    ttl_ms: ttl === 'none' ? ttl : (parseDuration(ttl) ?? null),
    history_ms: parseDuration(history) ?? null,
    max_bytes: quota ? Number(quota) : null,
    sloppy: sloppy ? sloppy === 'true' : null,
    indexes: pointers.length ? pointers.map((pointer) => (pointer === WHOLE_VALUE ? '' : pointer)) : null,
  };
}

export function NamespacesPage() {
  const resource = useResource(load, [], REFRESH_MS);
  const edit = (namespace) =>
    openDialog(html`<${NamespaceForm} namespace=${namespace} all=${resource.data ?? []} onSaved=${resource.reload} />`);
  const remove = ({ prefix }) => openDialog(html`<${RemovalForm} prefix=${prefix} onRemoved=${resource.reload} />`);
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
    TTL: ttlOf,
    History: historyOf,
    Compression: ({ compression }) => compression,
    Indexes: (namespace) =>
      namespace.indexes?.length ? indexesOf(namespace).map((pointer) => html`<code>${pointer}</code>${' '}`) : null,
    Actions: (namespace) => html`
      <${Button} onClick=${() => edit(namespace)}>Edit<//>
      <${Button} kind="destructive" onClick=${() => remove(namespace)}>Remove<//>`,
  };
  // All columns together are wider than most screens.
  const isUsed = ([, cell]) => resource.data?.some((namespace) => cell(namespace) != null);
  const usedColumns = Object.fromEntries(Object.entries(columns).filter(isUsed));
  return html`
    <${PageHeader} title="Namespaces"
      description="Settings for the keys with a prefix. Each setting comes from the longest prefix that has it.">
      <${Button} kind="primary" icon="plus" onClick=${() => edit()}>New namespace<//>
    <//>
    <${Card}>
      <${Loaded} resource=${resource}>
        ${(namespaces) =>
          namespaces.length
            ? html`<${Table} rows=${namespaces} rowKey=${({ prefix }) => prefix} columns=${usedColumns} />`
            : html`<${Empty} icon="namespaces" title="No namespaces">All keys use the default settings.<//>`}
      <//>
    <//>`;
}

/**
 * A `Dialog` whose `onSubmit` first gets the query of its request. If the node refuses a loss, the dialog shows it, and
 * only the button `overrideLabel` confirms it. Any input withdraws that offer, because the loss may then be another.
 */
function GuardedDialog({ overrideLabel, onSubmit, children, ...properties }) {
  const [loss, setLoss] = useState(null);
  async function submit(fields, initial) {
    try {
      await onSubmit(loss ? '?force=true' : '', fields, initial);
    } catch (error) {
      if (error.code === 'confirmation_required') setLoss(error);
      throw error;
    }
  }
  return html`
    <div onInput=${() => setLoss(null)}>
      <${Dialog} ...${properties} overrideLabel=${loss && overrideLabel} onSubmit=${submit}>${children}<//>
    </div>`;
}

function RemovalForm({ prefix, onRemoved }) {
  async function remove(query) {
    await send('DELETE', pathOf(prefix) + query);
    toast('Removed the namespace');
    onRemoved();
  }
  return html`
    <${GuardedDialog} title="Remove this namespace?" action="Remove" kind="danger" overrideLabel="Remove anyway"
      onSubmit=${remove}>
      <div>The settings of <code>${nameOf(prefix)}</code> will be removed. Its keys are not deleted.</div>
    <//>`;
}

function NamespaceForm({ namespace, all, onSaved }) {
  const old = namespace ?? {};
  const [consistency, setConsistency] = useState(old.consistency ?? '');
  const [type, setType] = useState(old.type ?? '');
  const [segments, setSegments] = useState(old.partition_segments ?? '');
  const [typedPrefix, setTypedPrefix] = useState('');
  const ownPrefix = old.prefix ?? fromDisplay(typedPrefix);
  const nested = all.filter(({ prefix }) => prefix !== ownPrefix && prefix.startsWith(ownPrefix));
  const changesSchema = String([consistency, type, segments]) !== String([old.consistency, old.type, old.partition_segments]);

  async function save(query, fields, initial) {
    const prefix = old.prefix ?? fromTypedPrefix(fields.prefix);
    // Another admin may have changed the other settings since the form was opened.
    const before = settingsOf(initial);
    const isChanged = ([name, value]) => JSON.stringify(value) !== JSON.stringify(before[name]);
    const changes = Object.fromEntries(Object.entries(settingsOf(fields)).filter(isChanged));
    if (!prefix && !query) await askAboutAllKeys(changes);
    if (namespace) await update(prefix, changes, query);
    else await send('PATCH', pathOf(prefix) + query, changes, IF_ABSENT);
    toast('Saved the namespace');
    onSaved();
  }
  const select = (label, name, options, hint) => html`
    <${Field} label=${label} hint=${hint}>
      <${Select} name=${name} options=${[DEFAULT, ...options]} selected=${String(old[name] ?? '')} />
    <//>`;
  const quorum = (label, name) => html`
    <${Field} label=${label} name=${name} defaultValue=${old[name]} placeholder="Inherited"
      pattern="[0-9]+|one|quorum|local_quorum|all"
      title="A number, one, quorum, local_quorum or all" />`;

  return html`
    <${GuardedDialog} title=${namespace ? `Edit ${nameOf(old.prefix)}` : 'New namespace'} action="Save"
      isEdit=${Boolean(namespace)} overrideLabel="Save anyway" onSubmit=${save}>
      ${!namespace && html`<${Field} label="Key prefix" name="prefix" class="mono" placeholder="Empty for all keys"
        onInput=${(event) => setTypedPrefix(event.target.value)} />`}
      ${nested.length > 0 && html`
        <${Notice} tone="info">
          These nested namespaces inherit the settings that they do not have:${' '}
          ${nested.map(({ prefix }) => toDisplay(prefix)).join(', ')}
        <//>`}
      <${Field} label="Consistency">
        <${Select} name="consistency" value=${consistency}
          onInput=${(event) => setConsistency(event.target.value)}
          options=${[
            ['', 'Eventual, unless inside a strong namespace'],
            ['strong', 'Strong'],
          ]} />
      <//>
      <${Field} label="Type">
        <${Select} name="type" value=${type}
          onInput=${(event) => setType(event.target.value)}
          options=${[
            ['', 'Any value, unless inside a counter namespace'],
            ['counter', 'Counter'],
          ]} />
      <//>
      <${Field} label="Partition segments" name="segments" pattern="[0-9]+" placeholder="None"
        hint="With the prefix chat/ and 1, all keys under chat/ROOM/ are stored in one partition."
        value=${segments} onInput=${(event) => setSegments(event.target.value)} />
      ${changesSchema && html`
        <${Notice} tone="warning">
          A prefix with keys can become strong, and then stays so. Its type and partition segments cannot change.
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
      <${Field} label="Default TTL" name="ttl" pattern=${`none|${DURATION_PATTERN}`} placeholder="Inherited"
        hint="For example 30s, 10m, 7d or none. Written values keep their expiry."
        defaultValue=${ttlOf(old)} />
      <${Field} label="History" name="history" pattern=${DURATION_PATTERN} placeholder="None"
        hint="How long every change of a strong key is kept, for example 24h."
        defaultValue=${historyOf(old)} />
      <${Field} label="Quota in bytes" name="quota" pattern="[0-9]+" placeholder="Unlimited"
        defaultValue=${old.max_bytes} />
      <${Field} label="Indexes"
        hint=${`One JSON Pointer per line, such as /city, or ${WHOLE_VALUE} for the whole value.`}>
        <textarea name="indexes" rows="2" spellcheck=${false} defaultValue=${indexesOf(old).join('\n')} />
      <//>
    <//>`;
}
