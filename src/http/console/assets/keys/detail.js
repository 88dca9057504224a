// One key: its value or its siblings, the actions on it, its history, and its replicas.

import { can } from '../lib/api.js';
import { toDisplay } from '../lib/bytes.js';
import { confirm, Dialog, openDialog, reportingErrors, toast } from '../lib/dialogs.js';
import { counted } from '../lib/format.js';
import { html, useResource } from '../lib/view.js';
import { Badge, Button, Card, Empty, Facts, Field, Icon, Loaded, Notice, Time } from '../lib/widgets.js';
import { Editor } from './editor.js';
import { KeyHistory } from './history.js';
import { deleteKey, download, fitsInPath, incrementKey, keepSibling, readReplicas } from './store.js';
import { asText, Value } from './value.js';

/** A request trace lists at most this many versions of a replica. */
const MAX_TRACED_VERSIONS = 8;

/** `resource` holds the result of `readKey`. */
export function KeyDetail({ entryKey, resource, backLink, nodes, onChange }) {
  const entry = resource.data;
  return html`
    <section class="card key-detail" aria-label="Key">
      <header>
        <a class="button quiet back" href=${backLink} aria-label="Back to the list"><${Icon} name="back" /></a>
        <h2 class="mono">${toDisplay(entryKey)}</h2>
        ${(entry?.siblings.length > 0 || entry?.isCounter) &&
          html`<${KeyActions} entry=${entry} onChange=${onChange} />`}
      </header>
      <${Loaded} resource=${resource}>${() => html`<${Values} entry=${entry} onChange=${onChange} />`}<//>
    </section>
    ${(entry?.isStrong || entry?.revision) && html`<${KeyHistory} entry=${entry} />`}
    ${entry && fitsInPath(entryKey) && html`<${Replicas} entry=${entry} nodes=${nodes} />`}`;
}

const edit = (entry, sibling, onChange) =>
  openDialog(html`<${Editor} entry=${entry} sibling=${sibling} onSaved=${onChange} />`);

/** Runs a conditional write, and explains a failed condition. */
async function unlessChanged(write, confirmation, onChange) {
  try {
    await write();
    toast(confirmation);
  } catch (error) {
    throw error.status === 412
      ? new Error('Nothing was done, because the key has changed. Cancel, and review it.')
      : error;
  } finally {
    onChange();
  }
}

function Download({ entry: { key }, sibling }) {
  const name = toDisplay(key.split('/').findLast(Boolean) ?? 'value');
  return html`<${Button} onClick=${reportingErrors(() => download(key, sibling, name))}>Download<//>`;
}

function IncrementForm({ entry: { key }, onChange }) {
  async function save({ by }) {
    await incrementKey(key, Number(by)).finally(onChange);
    toast(`Incremented ${toDisplay(key)}`);
  }
  return html`
    <${Dialog} title="Increment ${toDisplay(key)}" action="Increment" onSubmit=${save}>
      <${Field} label="Amount" name="by" required pattern="-?[0-9]{1,15}" defaultValue="1"
        hint="A negative number decrements the counter." />
    <//>`;
}

function KeyActions({ entry, onChange }) {
  const { key, siblings } = entry;
  const only = siblings.length === 1 ? siblings[0] : null;
  const isText = asText(only?.bytes) !== null;
  const values = only ? 'value' : `${siblings.length} values`;
  const increment = () => openDialog(html`<${IncrementForm} entry=${entry} onChange=${onChange} />`);
  const remove = () =>
    confirm({
      title: 'Delete this key?',
      text: html`<code>${toDisplay(key)}</code> and its ${values} will be deleted. This cannot be undone.`,
      action: 'Delete',
      run: () => unlessChanged(() => deleteKey(entry), `Deleted ${toDisplay(key)}`, onChange),
    });
  return html`
    <div class="actions">
      ${!can('write', key) && html`<${Badge}>Read-only<//>`}
      ${only && html`<${Download} entry=${entry} sibling=${only} />`}
      ${entry.isCounter && can('write', key) && html`<${Button} onClick=${increment}>Increment<//>`}
      ${only && !entry.isCounter && !entry.isLock && can('write', key) && html`
        <${Button} onClick=${() => edit(entry, only, onChange)}>${isText ? 'Edit' : 'Replace'}<//>`}
      ${siblings.length > 0 && can('write', key) && html`<${Button} kind="destructive" onClick=${remove}>Delete<//>`}
    </div>`;
}

function Values({ entry, onChange }) {
  const { key, siblings } = entry;
  if (siblings.length === 0) {
    return html`
      <${Empty} icon="file" title="This key has no value">It was deleted, has expired, or was never written.<//>`;
  }
  if (siblings.length === 1) {
    return html`
      <div class="card-body">
        ${entry.isLock && html`
          <${Notice} tone="warning">This key is a held lock, and shows its holder. Deleting it ends the lock.<//>`}
        <${Value} entryKey=${key} sibling=${siblings[0]} /><${SiblingFacts} entry=${entry} sibling=${siblings[0]} />
      </div>`;
  }
  return html`
    <div class="card-body">
      <${Notice} tone="warning">
        <strong>This key has ${siblings.length} siblings</strong>, which were written concurrently.
        ${can('write', key) && ' Keep one, or edit one to merge them.'}
      <//>
      <div class="siblings">
        ${siblings.map((sibling, index) => html`
          <${Sibling} key=${sibling.id} entry=${entry} sibling=${sibling} index=${index} onChange=${onChange} />`)}
      </div>
    </div>`;
}

function Sibling({ entry, sibling, index, onChange }) {
  const keep = () =>
    confirm({
      title: `Keep sibling ${index + 1}?`,
      text: `${counted(entry.siblings.length - 1, 'other value')} will be discarded. This cannot be undone.`,
      action: 'Keep',
      run: () => unlessChanged(() => keepSibling(entry, sibling), 'Resolved the conflict', onChange),
    });
  const mayWrite = can('write', entry.key);
  return html`
    <article aria-label="Sibling ${index + 1}">
      <h3>Sibling ${index + 1} ${index === 0 && html`<${Badge} tone="info">Newest<//>`}</h3>
      <${Value} entryKey=${entry.key} sibling=${sibling} />
      <${SiblingFacts} sibling=${sibling} />
      <div class="actions">
        ${mayWrite && html`<${Button} kind="primary" onClick=${keep}>Keep this<//>`}
        ${mayWrite && asText(sibling.bytes) !== null && html`
          <${Button} onClick=${() => edit(entry, sibling, onChange)}>Edit<//>`}
        <${Download} entry=${entry} sibling=${sibling} />
      </div>
    </article>`;
}

function SiblingFacts({ entry, sibling }) {
  const metadata = Object.entries(sibling.metadata ?? {}).map(([name, value]) => [`Metadata: ${name}`, value]);
  const items = {
    Modified: html`<${Time} value=${sibling.modified} />`,
    'Written by': sibling.node,
    Expires: sibling.expires_at ? html`<${Time} value=${sibling.expires_at} />` : 'Never',
    Consistency: entry && (entry.isStrong || entry.revision ? 'Strong' : 'Eventual'),
    Type: entry?.isCounter ? 'Counter' : undefined,
    Revision: entry?.revision,
    ...sibling.headers,
    ...Object.fromEntries(metadata),
  };
  return html`<${Facts} items=${items} />`;
}

function Replicas({ entry, nodes = [] }) {
  const states = nodes.map((node) => node.state).join();
  const resource = useResource(
    () => readReplicas(entry),
    [entry.key, entry.siblings.map(({ id }) => id).join(), states],
  );
  const { partition, shard } = resource.data ?? {};
  const actions = html`
    ${resource.data && html`<small>Partition ${partition}${shard && ` in shard ${shard}`}</small>`}
    <${Button} onClick=${resource.reload}>Check again<//>`;
  return html`
    <${Card} title="Replicas" actions=${actions}>
      <${Loaded} resource=${resource}>
        ${({ primaries }) => html`
          <ul class="replicas">
            ${primaries.map((node) => {
              const [tone, text] = replicaState(node, entry);
              return html`<li><b>${node.name}</b><${Badge} tone=${tone}>${text}<//></li>`;
            })}
          </ul>`}
      <//>
    <//>`;
}

function replicaState({ up, versions }, { isStrong, siblings }) {
  if (!up) return ['danger', 'Down'];
  if (isStrong) return ['ok', 'Up'];
  if (!versions) return ['warning', 'No response'];
  if (versions.length === 0) return siblings.length ? ['warning', 'Lacks the key'] : ['', 'No value'];
  if (siblings.length === 0) return ['', 'Holds an old version'];
  const isCurrent = versions.length >= MAX_TRACED_VERSIONS || siblings.every(({ id }) => versions.includes(id));
  return isCurrent ? ['ok', 'Holds the key'] : ['warning', 'Holds another version'];
}
