// The open interactive transactions.

import { can, get, send } from '../lib/api.js';
import { fromField, toDisplay } from '../lib/bytes.js';
import { confirm, toast } from '../lib/dialogs.js';
import { size } from '../lib/format.js';
import { html, useResource } from '../lib/view.js';
import { Button, Card, Empty, Loaded, PageHeader, Table, Time } from '../lib/widgets.js';

const REFRESH_MS = 2000;

/** An id has 16 hexadecimal digits each for the node, the process and a counter. */
const abbreviated = (id) => `${id.slice(0, 8)}…${id.slice(32).replace(/^0{0,12}/, '')}`;

export function TransactionsPage() {
  const resource = useResource(() => get('transactions'), [], REFRESH_MS);
  const abort = ({ id, user }) =>
    confirm({
      title: 'Abort this transaction?',
      text: `The uncommitted writes of ${user} in transaction ${abbreviated(id)} will be discarded.`,
      action: 'Abort',
      async run() {
        await send('DELETE', `transactions/${encodeURIComponent(id)}`);
        toast('Aborted the transaction');
        resource.reload();
      },
    });
  const columns = {
    Id: ({ id }) => html`<span class="mono" title=${id}>${abbreviated(id)}</span>`,
    User: ({ user }) => user,
    Node: ({ node }) => node,
    'Exclusive prefix': (transaction) => {
      const prefix = fromField(transaction, 'exclusive');
      return prefix === undefined ? null : prefix ? html`<code>${toDisplay(prefix)}</code>` : 'All keys';
    },
    Depth: ({ depth }) => depth,
    Keys: ({ keys }) => keys,
    Size: ({ bytes }) => size(bytes),
    Expires: ({ expires_at }) => html`<${Time} value=${expires_at} />`,
    Actions: (transaction) => html`<${Button} kind="destructive" onClick=${() => abort(transaction)}>Abort<//>`,
  };
  return html`
    <${PageHeader} title="Transactions"
      description=${can('admin') ? 'The open transactions of all users.' : 'Your open transactions.'} />
    <${Card}>
      <${Loaded} resource=${resource}>
        ${({ transactions }) =>
          transactions.length
            ? html`
              <${Table} rows=${transactions} rowKey=${({ id }) => id} columns=${columns}
                numeric=${['Depth', 'Keys', 'Size', 'Expires']} />`
            : html`
            <${Empty} icon="transactions" title="No open transactions">
              Begin one with <code>POST /transactions</code> or in <code>dunlin shell</code>.
            <//>`}
      <//>
    <//>`;
}
