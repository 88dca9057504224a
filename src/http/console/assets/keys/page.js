// The key browser: a live listing of one prefix or of a search by value, beside the selected key.

import { can, prefixesWith } from '../lib/api.js';
import { fromDisplay, toDisplay } from '../lib/bytes.js';
import { openDialog } from '../lib/dialogs.js';
import { counted, number, size } from '../lib/format.js';
import { link, navigate } from '../lib/route.js';
import { html, sleep, Store, useEffect, useMemo, useRef, useResource, useState, useStore, visible } from '../lib/view.js';
import { Badge, Button, Card, Empty, Icon, Loaded, PageHeader } from '../lib/widgets.js';
import { KeyDetail } from './detail.js';
import { Editor } from './editor.js';
import { FindForm, searchOf } from './find.js';
import { PrefixHistory } from './history.js';
import { DeletePrefix, KeyCount } from './prefix.js';
import { RangeForm } from './range.js';
import { folderOf, listKeys, readKey, watch } from './store.js';

const RECONNECT_MS = 2000;

/** Returns the folder that contains `key`. */
const parentOf = (key) => key.slice(0, key.lastIndexOf('/') + 1);

export function KeysPage({ parameters: { prefix = '', key, where, order = '', start, end, reverse, history }, monitor }) {
  // `view` has the parameters of the page that select the listing, and `query` their form for the API.
  const view = { prefix, where, order, start, end, reverse };
  const query = { prefix, start, end, reverse: reverse === 'true', ...searchOf(where, order) };
  const viewLink = link('keys', view);
  const hasBounds = Boolean(start || end);
  const [isBounding, setBounding] = useState(false);
  const [isFinding, setFinding] = useState(Boolean(where));
  const [isPaused, setPaused] = useState(false);
  const extent = useMemo(() => ({ pages: 1 }), [viewLink]);
  const mayList = can('read', prefix);
  const listing = useResource(() => list(query, extent.pages), [extent, mayList]);
  const selected = useResource(async () => (key ? readKey(key) : null), [key]);
  // Rises whenever the keys may have changed. Unlike a state, it does not render the page again.
  const [revision] = useState(() => new Store(0));
  const watchedPrefix = useRef();

  // A search may scan all keys, so it is not repeated for every change.
  const isLive = useWatch(mayList && !isPaused ? prefix : null, (event) => {
    // The first event of a prefix only says that the watch has started.
    if (event.key || watchedPrefix.current === prefix) revision.set(revision.value + 1);
    watchedPrefix.current = prefix;
    if (!event.key || event.key === key) selected.reload();
    if (!where && affects(event, listing.data, query)) listing.reload();
  });
  function refresh() {
    revision.set(revision.value + 1);
    listing.reload();
    selected.reload();
  }
  function create(source) {
    const onSaved = (saved) => {
      navigate('keys', { prefix: can('read', parentOf(saved)) ? parentOf(saved) : prefix, reverse, key: saved });
      refresh();
    };
    const writable = can('write', prefix) ? prefix : prefixesWith('write')[0];
    openDialog(html`<${Editor} prefix=${writable} source=${source} onSaved=${onSaved} />`);
  }
  const deletePrefix = () => openDialog(html`<${DeletePrefix} prefix=${prefix} onChange=${refresh} />`);
  function toggleFind() {
    setFinding(!isFinding && !where);
    navigate('keys', { ...view, where: '', order: '', key });
  }
  function toggleRange() {
    setBounding(!isBounding && !hasBounds);
    navigate('keys', { ...view, start: '', end: '', key });
  }
  const toggleReverse = () => navigate('keys', { ...view, reverse: !query.reverse, key });
  const showsHistory = mayList && !key && history === 'true';
  const toggleHistory = () => navigate('keys', { ...view, history: !showsHistory });
  function find(conditions, field) {
    if (conditions === where && field === order) listing.reload();
    else navigate('keys', { ...view, where: conditions, order: field });
  }
  function loadMore() {
    extent.pages++;
    listing.reload();
  }

  const showsForm = mayList && (isFinding || Boolean(where));
  const showsRange = mayList && (isBounding || hasBounds);
  return html`
    <${PageHeader} title="Keys">
      <${Button} icon="search" disabled=${!mayList} aria-pressed=${showsForm} onClick=${toggleFind}>Find by value<//>
      <${Button} disabled=${!mayList} aria-pressed=${showsRange} onClick=${toggleRange}>Range<//>
      <${Button} disabled=${!mayList} aria-pressed=${query.reverse} onClick=${toggleReverse}>Reverse<//>
      <${Button} disabled=${!mayList} aria-pressed=${showsHistory} onClick=${toggleHistory}>History<//>
      ${prefix && !where && !hasBounds && can('write', prefix) && html`
        <${Button} kind="destructive" onClick=${deletePrefix}>Delete prefix<//>`}
      ${prefixesWith('write').length > 0 && html`
        <${Button} onClick=${() => create('File')}>Upload<//>
        <${Button} kind="primary" icon="plus" onClick=${() => create('Text')}>New key<//>`}
    <//>
    ${showsForm && html`<${FindForm} key=${where + order} where=${where ?? ''} order=${order} onFind=${find} />`}
    ${showsRange && html`<${RangeForm} key=${link('keys', { prefix, start, end })} view=${view} />`}
    <div class="browser ${key || showsHistory ? 'has-selection' : ''}">
      <section class="card key-list" aria-label="Key list">
        <${PrefixBar} view=${view}>
          ${mayList && !where && html`
            <button type="button" class="live ${isLive ? 'on' : ''}" aria-pressed=${!isPaused} title="Live updates"
              onClick=${() => setPaused(!isPaused)}>${isPaused ? 'Paused' : isLive ? 'Live' : 'Connecting'}</button>`}
        <//>
        ${/[^/]$/.test(prefix) && html`
          <p><a href=${link('keys', { ...view, key: prefix })}>Open this prefix as a key</a></p>`}
        <${Loaded} resource=${listing}>
          ${(data) => html`
            <${Entries} key=${viewLink} ...${data} view=${view} query=${query} selected=${key} revision=${revision}
              onMore=${loadMore} />`}
        <//>
      </section>
      <div class="stack selection">
        ${key && html`
          <${KeyDetail} key=${key} entryKey=${key} resource=${selected} nodes=${monitor.data?.nodes}
            backLink=${viewLink} onChange=${refresh} />`}
        ${showsHistory && html`<${PrefixHistory} prefix=${prefix} revision=${revision} />`}
        ${!key && !showsHistory && html`
          <${Card}>
            <${Empty} icon="keys" title="No key selected">
              Select a key to see its value and its replicas, or History to find a deleted one.
            <//>
          <//>`}
      </div>
    </div>`;
}

async function list(query, pages) {
  if (can('read', query.prefix)) return query.conditions ? listKeys(query, pages) : listKeys(query, pages, '/');
  const granted = [...new Set(prefixesWith('read'))].sort();
  return { entries: granted.map((key) => ({ key, isFolder: true })), isRestricted: true };
}

/** Returns false for a write inside a listed folder, and for a key beyond the listed ones. */
function affects({ type, key }, listing, { prefix, start, end, reverse }) {
  if (!key || !listing) return true;
  if ((start && key < start) || (end && key >= end)) return false;
  const folder = folderOf(key, prefix);
  const last = listing.entries.at(-1)?.key;
  if (listing.hasMore && (reverse ? key < last : (folder ?? key) > last)) return false;
  return type === 'delete' || !folder || !listing.entries.some((entry) => entry.key === folder);
}

/**
 * Calls `onEvent` for each change below `prefix`, unless that is null. Every connection starts with an event without
 * a key, after which anything may have changed. Returns whether the watch is established.
 */
function useWatch(prefix, onEvent) {
  const [isLive, setLive] = useState(false);
  const handler = useRef();
  handler.current = onEvent;
  // Browsers allow six connections per host, so hidden tabs must release theirs.
  const isVisible = useStore(visible);
  useEffect(() => {
    if (prefix === null || !isVisible) return undefined;
    const controller = new AbortController();
    (async () => {
      while (!controller.signal.aborted) {
        const attempt = new AbortController();
        try {
          for await (const event of watch(prefix, AbortSignal.any([controller.signal, attempt.signal]))) {
            if (event.type === 'synced') setLive(true);
            if (event.key || event.type === 'synced') handler.current(event);
            // The server is about to send every key. A new connection sends none.
            if (event.type === 'reset') break;
          }
        } catch {
          // The indicator shows that the watch is down, and the listing reports the node's errors.
        }
        attempt.abort();
        if (!controller.signal.aborted) setLive(false);
        await sleep(RECONNECT_MS);
      }
    })();
    return () => {
      controller.abort();
      setLive(false);
    };
  }, [prefix, isVisible]);
  return isLive;
}

function PrefixBar({ view: { prefix, where, order, reverse }, children }) {
  const viewOf = (other) => ({ prefix: other, where, order, reverse });
  const input = useRef();
  useEffect(() => {
    input.current.value = toDisplay(prefix);
  }, [prefix]);
  useEffect(() => {
    function focusOnSlash(event) {
      if (event.key !== '/' || event.target.closest('input, textarea, select, dialog')) return;
      event.preventDefault();
      input.current.focus();
    }
    addEventListener('keydown', focusOnSlash);
    return () => removeEventListener('keydown', focusOnSlash);
  }, []);
  function submit(event) {
    event.preventDefault();
    navigate('keys', viewOf(fromDisplay(input.current.value)));
  }
  const parts = prefix.match(/[^/]*\/|[^/]+/g) ?? [];
  return html`
    <form class="prefix-bar" onSubmit=${submit}>
      <input ref=${input} class="mono" aria-label="Key prefix" aria-keyshortcuts="/" placeholder="Go to prefix"
        spellcheck=${false} />
      <div>
        <nav aria-label="Folders">
          <a href=${link('keys', viewOf(''))}>All keys</a>
          ${parts.map((part, index) => html`
            <a href=${link('keys', viewOf(parts.slice(0, index + 1).join('')))}>${toDisplay(part)}</a>`)}
        </nav>
        ${children}
      </div>
    </form>`;
}

function moveFocus(event) {
  const sibling = { ArrowDown: 'nextElementSibling', ArrowUp: 'previousElementSibling' }[event.key];
  if (!sibling) return;
  event.preventDefault();
  event.target.closest('li')?.[sibling]?.firstElementChild.focus();
}

function Entries({ entries, hasMore, plan, skipped, isRestricted, view, query, selected, revision, onMore }) {
  const { prefix, where } = view;
  if (entries.length === 0 && !hasMore && !skipped) {
    if (view.start || view.end) return html`<${Empty} icon="folder" title="No keys">Nothing was found in this range.<//>`;
    if (where)
      return html`
        <${Empty} icon="search" title="No matches">
          No value below this prefix meets all conditions.
          ${query.numeral && ` ${query.numeral} was compared as a number. For a string, write "${query.numeral}".`}
        <//>`;
    return html`
      <${Empty} icon="folder" title="No keys">
        ${prefix ? 'No key starts with this prefix.' : 'The cluster is empty.'}
      <//>`;
  }
  const folders = entries.filter((entry) => entry.isFolder).length;
  const counts = [
    [folders, 'folder'],
    [entries.length - folders, 'key'],
  ].filter(([count]) => count);
  const summary = hasMore
    ? `Showing the first ${number(entries.length)}`
    : counts.map((count) => counted(...count)).join(', ') || 'No matches';
  const hidden = isRestricted ? 0 : parentOf(prefix).length;
  return html`
    <ul class="entries" onKeyDown=${moveFocus}>
      ${entries.map(({ key, isFolder, isLock, size: bytes, siblings }) => html`
        <li key=${key}>
          <a href=${link('keys', isFolder ? { ...view, prefix: key } : { ...view, key })} title=${toDisplay(key)}
            aria-current=${!isFolder && key === selected ? 'true' : undefined}>
            <${Icon} name=${isFolder ? 'folder' : 'file'} />
            <span class="mono">${toDisplay(key.slice(hidden) || key)}</span>
            ${siblings > 1 && html`<${Badge} tone="warning">${siblings} siblings<//>`}
            ${isLock && html`<${Badge} tone="info">Lock<//>`}
            ${!isFolder && !isLock && html`<small>${size(bytes)}</small>`}
          </a>
        </li>`)}
    </ul>
    <footer>
      <small>
        ${isRestricted ? 'You can read only these prefixes.' : summary}
        ${plan && (plan === 'index' ? ' · found with an index' : ' · found by a scan')}
        ${skipped > 0 && ` · skipped at least ${counted(skipped, 'large, encoded or invalid value')}`}
        ${!isRestricted && (hasMore || folders > 0) && html`<div><${KeyCount} query=${query} revision=${revision} /></div>`}
      </small>
      ${hasMore && html`<${Button} onClick=${onMore}>Load more<//>`}
    </footer>`;
}
