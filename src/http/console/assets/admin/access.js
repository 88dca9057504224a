// The users and tokens, and the forms that create them.

import { get, IF_ABSENT, isAnonymous, sendsCredentials, serverNow, send, session, signIn } from '../lib/api.js';
import { fromPercent, fromTypedPrefix, toDisplay, toPercent, toTypedPrefix } from '../lib/bytes.js';
import { confirm, Dialog, openDialog, showSecret, toast } from '../lib/dialogs.js';
import { DURATION_PATTERN, parseDuration } from '../lib/format.js';
import { html, useResource, useState } from '../lib/view.js';
import { Badge, Button, Card, Empty, Facts, Field, Loaded, Notice, PageHeader, Select, Table, Time } from '../lib/widgets.js';

const REFRESH_MS = 5000;

const isCaller = (name) => session.value.caller?.name === name;
const takesPrefix = (role) => role !== 'admin';

export const AccessPage = () => html`
  <${PageHeader} title="Access"
    description="The users and tokens of the cluster." />
  ${isAnonymous() && html`
    <${Notice} tone="info">
      <strong>Authentication is off.</strong> Creating a user or token turns it on for every client.
    <//>`}
  <${Users} />
  <${Tokens} />`;

const Grants = ({ grants }) =>
  grants.map(
    ({ role, prefix }) => html`
  <${Badge} tone=${role === 'admin' ? 'info' : ''}>${role}${prefix && `: ${toDisplay(fromPercent(prefix))}`}<//>${' '}`,
  );

/** `name` is the name that `/whoami` returns for these credentials, and `facts` describe them. */
function confirmRemoval({ action, name, facts, path, resource }) {
  const own = isCaller(name) ? ', including this console' : '';
  const { users, tokens } = resource.data;
  const isLast = (users ?? tokens).length === 1 && !isAnonymous();
  confirm({
    title: `${action} ${name}?`,
    text: html`
      <div class="stack">
        <${Facts} items=${facts} />
        <p>Clients that use these credentials will be rejected${own}. This cannot be undone.</p>
        ${isLast && html`
          <${Notice} tone="warning">
            This is the last ${users ? 'user' : 'token'}, but authentication stays on. The file${' '}
            <code>admin-token</code> in the data directory of a node still works, and${' '}
            <code>dunlin auth disable</code> turns authentication off.
          <//>`}
      </div>`,
    action,
    async run() {
      await send('DELETE', path);
      toast(`Removed ${name}`);
      resource.reload();
    },
  });
}

function Users() {
  const resource = useResource(() => get('admin/users'), [], REFRESH_MS);
  const edit = (user) => openDialog(html`<${UserForm} user=${user} onSaved=${resource.reload} />`);
  const remove = ({ name, grants }) =>
    confirmRemoval({
      action: 'Remove',
      name: `user ${name}`,
      facts: { Roles: html`<${Grants} grants=${grants} />` },
      path: `admin/users/${encodeURIComponent(name)}`,
      resource,
    });
  const columns = {
    Name: ({ name }) => html`<b>${name}</b>${isCaller(`user ${name}`) && html`<span class="muted"> (you)</span>`}`,
    Roles: ({ grants }) => html`<${Grants} grants=${grants} />`,
    'Signs in with': ({ has_password }) => (has_password ? 'Password' : 'Client certificate'),
    Actions: (user) => html`
      <${Button} onClick=${() => edit(user)}>Edit<//>
      <${Button} kind="destructive" onClick=${() => remove(user)}>Remove<//>`,
  };
  return html`
    <${Card} title="Users" actions=${html`<${Button} icon="plus" onClick=${() => edit()}>New user<//>`}>
      <${Loaded} resource=${resource}>
        ${({ users }) =>
          users.length
            ? html`<${Table} rows=${users} rowKey=${({ name }) => name} columns=${columns} />`
            : html`
              <${Empty} icon="access" title="No users">A user signs in with a password or a client certificate.<//>`}
      <//>
    <//>`;
}

function Tokens() {
  const resource = useResource(() => get('admin/tokens'), [], REFRESH_MS);
  const create = () => openDialog(html`<${TokenForm} onSaved=${resource.reload} />`);
  function revoke(token) {
    const labels = ['Note', 'Roles', 'Created', 'Created by', 'Expires'];
    const facts = Object.fromEntries(labels.map((label) => [label, columns[label](token)]));
    confirmRemoval({ action: 'Revoke', name: `token ${token.id}`, facts, path: `admin/tokens/${token.id}`, resource });
  }
  const columns = {
    Id: ({ id }) =>
      html`<span class="mono">${id}</span>${isCaller(`token ${id}`) && html`<span class="muted"> (you)</span>`}`,
    Note: ({ note }) => note || null,
    Roles: ({ grants }) => html`<${Grants} grants=${grants} />`,
    Created: ({ created_at }) => html`<${Time} value=${created_at} />`,
    'Created by': ({ created_by }) => created_by,
    Expires: ({ expires_at }) =>
      !expires_at
        ? 'Never'
        : Date.parse(expires_at) < serverNow()
          ? html`<${Badge} tone="warning">Expired<//>`
          : html`<${Time} value=${expires_at} />`,
    Actions: (token) => html`<${Button} kind="destructive" onClick=${() => revoke(token)}>Revoke<//>`,
  };
  return html`
    <${Card} title="Tokens" actions=${html`<${Button} icon="plus" onClick=${create}>New token<//>`}>
      <${Loaded} resource=${resource}>
        ${({ tokens }) =>
          tokens.length
            ? html`<${Table} rows=${tokens} rowKey=${({ id }) => id} columns=${columns} />`
            : html`<${Empty} icon="keys" title="No tokens">A program sends its token in the Authorization header.<//>`}
      <//>
    <//>`;
}

/** Returns the grants in the format of the API. Throws if a prefix is mistyped. */
const grantsOf = (rows) =>
  rows.map(({ role, prefix }) =>
    takesPrefix(role) && prefix ? { role, prefix: toPercent(fromTypedPrefix(prefix)) } : { role },
  );

/** Returns the rows for `grantsOf`, and the controls that edit them. */
function useGrants(initial = [{ role: isAnonymous() ? 'admin' : 'read' }]) {
  const [rows, setRows] = useState(
    initial.map(({ role, prefix = '' }) => ({ role, prefix: toTypedPrefix(fromPercent(prefix)) })),
  );
  const setter = (index, field) => (event) =>
    setRows(rows.with(index, { ...rows[index], [field]: event.target.value }));
  const controls = html`
    <fieldset>
      <legend>Roles</legend>
      ${rows.map(({ role, prefix }, index) => html`
        <div class="input-row">
          <${Select} name="role" aria-label="Role" options=${['metrics', 'read', 'write', 'admin']} value=${role}
            onInput=${setter(index, 'role')} />
          <input name="prefix" aria-label="Key prefix" class="mono"
            placeholder=${takesPrefix(role) ? 'All keys, or a prefix' : 'The whole cluster'}
            disabled=${!takesPrefix(role)} value=${takesPrefix(role) ? prefix : ''}
            onInput=${setter(index, 'prefix')} />
          <${Button} kind="quiet" icon="close" label="Remove role" disabled=${rows.length === 1}
            onClick=${() => setRows(rows.toSpliced(index, 1))} />
        </div>`)}
      <${Button} icon="plus" onClick=${() => setRows([...rows, { role: 'read', prefix: '' }])}>Role<//>
    </fieldset>
    ${isAnonymous() && html`
      <${Notice} tone="warning">This turns authentication on. Clients without credentials will be rejected.<//>`}`;
  return [rows, controls];
}

function UserForm({ user, onSaved }) {
  const [rows, grantControls] = useGrants(user?.grants);
  const [initialRows] = useState(rows);
  async function save({ name = user.name, password }) {
    const grants = grantsOf(rows);
    // Without the new password, the next request of the console would be rejected.
    const needsSignIn = password && (isAnonymous() || (isCaller(`user ${name}`) && sendsCredentials()));
    // Another admin may have changed the roles, or removed the user, since the form was opened.
    const keepsGrants = user && JSON.stringify(grants) === JSON.stringify(grantsOf(initialRows));
    const path = `admin/users/${encodeURIComponent(name)}`;
    const body = { password: password || undefined, grants: keepsGrants ? undefined : grants };
    await (user ? send('PATCH', path, body) : send('PUT', path, body, IF_ABSENT));
    if (needsSignIn) await signIn({ name, password });
    toast(`Saved user ${name}`);
    onSaved();
  }
  const hint = user
    ? 'Leave it empty to keep the current one.'
    : !isAnonymous() && 'Without one, the user needs a client certificate.';
  return html`
    <${Dialog} title=${user ? `Edit ${user.name}` : 'New user'} action="Save" isEdit=${Boolean(user)} onSubmit=${save}>
      ${!user && html`<${Field} label="Name" name="name" required />`}
      <${Field} label="Password" name="password" type="password" autocomplete="new-password"
        required=${isAnonymous()} hint=${hint} />
      ${grantControls}
    <//>`;
}

function TokenForm({ onSaved }) {
  const [rows, grantControls] = useGrants();
  async function create({ note, ttl }) {
    const grants = grantsOf(rows);
    const needsSignIn = isAnonymous();
    const { token } = await send('POST', 'admin/tokens', { grants, note, ttl_ms: parseDuration(ttl) });
    showSecret({
      title: 'Token created',
      label: 'Token',
      secret: token,
      text: 'Copy it now. It cannot be shown again.',
    });
    if (needsSignIn) await signIn({ token });
    onSaved();
  }
  return html`
    <${Dialog} title="New token" action="Create" onSubmit=${create}>
      <${Field} label="Note" name="note" maxlength="200" placeholder="What the token is for" />
      <${Field} label="Expires in" name="ttl" pattern=${DURATION_PATTERN} placeholder="Never"
        hint="For example 12h or 30d." />
      ${grantControls}
    <//>`;
}
