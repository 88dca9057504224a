// The entry point of the console: the login, the navigation, and the choice of the page.

import { AccessPage } from './admin/access.js';
import { LayoutPage } from './admin/layout.js';
import { NamespacesPage } from './admin/namespaces.js';
import { TransactionsPage } from './admin/transactions.js';
import { KeysPage } from './keys/page.js';
import {
  isAnonymous,
  prefixesWith,
  refreshSession,
  sendsCredentials,
  session,
  signIn,
  signOut,
  urlOf,
} from './lib/api.js';
import { Overlays } from './lib/dialogs.js';
import { link, route } from './lib/route.js';
import { html, render, useEffect, useRef, useResource, useState, useStore } from './lib/view.js';
import { Button, Card, Choice, Empty, Field, Icon, Loading, Notice } from './lib/widgets.js';
import { useMonitor } from './overview/monitor.js';
import { NodePage } from './overview/node.js';
import { OverviewPage } from './overview/page.js';

const SESSION_REFRESH_MS = 10_000;
const SESSION_RETRY_MS = 2000;
const THEMES = ['system', 'light', 'dark'];

/** `role` is the lowest role that can use the page. A page with a `parent` has no entry in the navigation. */
const PAGES = [
  { name: 'overview', title: 'Overview', role: 'metrics', Component: OverviewPage },
  { name: 'node', title: 'Node', role: 'metrics', Component: NodePage, parent: 'overview' },
  { name: 'keys', title: 'Keys', role: 'read', Component: KeysPage },
  { name: 'transactions', title: 'Transactions', role: 'read', Component: TransactionsPage },
  { name: 'namespaces', title: 'Namespaces', role: 'admin', Component: NamespacesPage },
  { name: 'access', title: 'Access', role: 'admin', Component: AccessPage },
  { name: 'layout', title: 'Layout', role: 'admin', Component: LayoutPage },
];

const mayOpen = (page) => prefixesWith(page.role).length > 0;

function App() {
  const { caller, needsLogin, error } = useStore(session);
  const Screen = caller ? Console : needsLogin ? Login : Connecting;
  return html`<${Screen} caller=${caller} error=${error} /><${Overlays} />`;
}

function Connecting({ error }) {
  useResource(refreshSession, [], SESSION_RETRY_MS);
  return html`
    <main class="centered">
      ${error ? html`<${Notice} tone="danger">${error.message} Retrying…<//>` : html`<${Loading} />`}
    </main>`;
}

const Brand = () => html`<div class="brand"><img src="icon.svg" alt="" width="28" height="28" />Dunlin</div>`;

function Login({ error: reason }) {
  const [method, setMethod] = useState('Password');
  const [{ isBusy, error }, setState] = useState({ error: reason });
  const form = useRef();
  useEffect(() => form.current.querySelector('input').focus(), [method]);

  function submit(event) {
    event.preventDefault();
    setState({ isBusy: true });
    signIn(Object.fromEntries(new FormData(event.target))).catch((failure) => setState({ error: failure }));
  }
  return html`
    <main class="centered">
      <${Brand} />
      <form ref=${form} class="card login" onSubmit=${submit}>
        <h1>Sign in</h1>
        <${Choice} label="Sign in with" options=${['Password', 'Token']} value=${method} onChange=${setMethod} />
        ${method === 'Password'
          ? html`
            <${Field} key="name" label="User name" name="name" autocomplete="username" required />
            <${Field} key="password" label="Password" name="password" type="password"
              autocomplete="current-password" required />`
          : html`
            <${Field} key="token" label="Token" name="token" type="password" required
              hint="Each node has an admin token in the file admin-token in its data directory." />`}
        ${!isSecureContext && html`<${Notice} tone="warning">This connection is not encrypted.<//>`}
        ${error && html`<${Notice} tone="danger">${error.message}<//>`}
        <${Button} type="submit" kind="primary" aria-busy=${isBusy}>Sign in<//>
      </form>
    </main>`;
}

function Console({ caller }) {
  const { page: name, parameters } = useStore(route);
  const monitor = useMonitor();
  const main = useRef();
  const page = PAGES.find((candidate) => candidate.name === (name || 'overview'));
  useResource(refreshSession, [], SESSION_REFRESH_MS);
  useEffect(() => {
    document.title = `${page?.title ?? 'Not found'} · Dunlin`;
    scrollTo(0, 0);
  }, [page, parameters.id]);

  return html`
    <div class="console">
      <button type="button" class="button skip" onClick=${() => main.current.focus()}>Skip to content</button>
      <${Sidebar} caller=${caller} current=${page} node=${monitor.data?.cluster.node.name} />
      <main ref=${main} tabindex="-1">
        ${monitor.error && monitor.data && html`<${Disconnected} monitor=${monitor} />`}
        ${page && mayOpen(page)
          ? html`<${page.Component} monitor=${monitor} parameters=${parameters} />`
          : html`
            <${Card}>
              <${Empty} icon=${page ? 'access' : 'search'} title=${page ? 'No access' : 'Page not found'}>
                ${page
                  ? `This page needs the ${page.role} role.`
                  : html`<a href=${link('overview')}>Go to the overview</a>`}
              <//>
            <//>`}
      </main>
    </div>`;
}

function Sidebar({ caller, current, node }) {
  const [theme, setTheme] = useState(document.documentElement.dataset.theme);
  function nextTheme() {
    const next = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length];
    document.documentElement.dataset.theme = next;
    localStorage.setItem('dunlin-theme', next);
    setTheme(next);
  }
  return html`
    <aside class="sidebar">
      <${Brand} />
      <nav aria-label="Pages">
        ${PAGES.filter((page) => !page.parent && mayOpen(page)).map((page) => html`
          <a href=${link(page.name)} aria-current=${page.name === (current?.parent ?? current?.name) ? 'page' : undefined}>
            <${Icon} name=${page.name} />${page.title}
          </a>`)}
        <a href=${urlOf('docs')} target="_blank"><${Icon} name="book" />API reference</a>
      </nav>
      <footer>
        <div class="identity">
          <strong>${isAnonymous() ? 'Open access' : caller.name}</strong>
          ${node && html`<span>on ${node}</span>`}
        </div>
        <${Button} kind="quiet" icon="theme" label="Theme: ${theme}" onClick=${nextTheme} />
        ${sendsCredentials() && html`<${Button} kind="quiet" icon="sign-out" label="Sign out" onClick=${signOut} />`}
      </footer>
    </aside>`;
}

/** Offers the consoles of the other nodes while the one that served the page does not respond. */
function Disconnected({ monitor: { data, error } }) {
  const { node, members } = data.cluster;
  const others = members.filter((member) => member.id !== node.id && member.state === 'alive' && member.addresses.http);
  return html`
    <${Notice} tone="danger">
      <strong>Lost contact with ${node.name}.</strong> ${error.message} This page may be out of date.
      ${others.length > 0 && ' Other nodes:'}
      ${others.slice(0, 5).map((member) => html`
        ${' '}<a href="${location.protocol}//${member.addresses.http}/ui/${location.hash}">${member.name}</a>`)}
    <//>`;
}

document.documentElement.dataset.theme = localStorage.getItem('dunlin-theme') ?? 'system';
render(html`<${App} />`, document.getElementById('app'));
