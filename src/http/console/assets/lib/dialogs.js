// Modal dialogs, and the brief messages that confirm an action.

import { session } from './api.js';
import { Button, Field, Notice } from './widgets.js';
import { html, Store, useLayoutEffect, useRef, useState, useStore } from './view.js';

const TOAST_MS = 5000;

const current = new Store(null);
const message = new Store(null);
let dialogsOpened = 0;

/** Shows an element that renders a `Dialog`, in place of any open one. */
export const openDialog = (element, { outlivesSession } = {}) =>
  current.set({ element, outlivesSession, id: ++dialogsOpened });

// A dialog would cover the sign-in page, and show its content to the next user.
session.addEventListener('change', () => {
  if (session.value.needsLogin && !current.value?.outlivesSession) current.set(null);
});

export function toast(text, tone = 'ok') {
  const shown = { text, tone };
  message.set(shown);
  setTimeout(() => message.value === shown && message.set(null), TOAST_MS);
}

/** Returns an event handler that runs `action` and shows its error, if any. */
export const reportingErrors = (action) => () => action().catch((error) => toast(error.message, 'danger'));

export function Overlays() {
  const [dialog, shown] = [useStore(current), useStore(message)];
  return html`
    ${dialog && html`<div key=${dialog.id}>${dialog.element}</div>`}
    <div class="toast" aria-live="polite">${shown && html`<${Notice} tone=${shown.tone}>${shown.text}<//>`}</div>`;
}

const areEqual = (some, others) => some.length === others.length && some.every((each, index) => each === others[index]);

/**
 * A modal form. `onSubmit` receives the fields by name, as they are and as they were at first. The dialog closes when it
 * succeeds, and shows the error when it throws. Without `onSubmit`, the dialog can only be closed.
 *
 * With `isEdit`, the fields start with something that is stored. Submitting them unchanged only closes the dialog,
 * because a form cannot show every stored value exactly.
 *
 * A request that was sent cannot be taken back, so Cancel is disabled while `onSubmit` runs. If closing the dialog does
 * stop the work, pass a `stopLabel` to replace Cancel.
 *
 * With an `overrideLabel`, only a separate button with that label submits. A repeated click or key press, which was
 * meant for the previous attempt, then does nothing.
 */
export function Dialog({ title, action, kind = 'primary', size = '', isEdit, stopLabel, overrideLabel, onSubmit, children }) {
  const element = useRef();
  const isModified = useRef(false);
  const [{ id }] = useState(current.value);
  const [{ isBusy, error }, setState] = useState({});
  const initial = useRef();
  useLayoutEffect(() => {
    initial.current = [...new FormData(element.current.querySelector('form'))];
    element.current.showModal();
  }, []);
  const isLocked = Boolean(isBusy && !stopLabel);

  async function run(form) {
    if (isBusy || !onSubmit) return;
    setState({ isBusy: true });
    try {
      const fields = [...new FormData(form)];
      if (isEdit && areEqual(fields.flat(), initial.current.flat())) toast('Nothing has changed', 'info');
      else await onSubmit(Object.fromEntries(fields), Object.fromEntries(initial.current));
      element.current?.close();
    } catch (failure) {
      if (element.current) setState({ error: failure });
      else toast(failure.message, 'danger');
    }
  }
  function submit(event) {
    event.preventDefault();
    if (!overrideLabel) run(event.target);
  }
  function override({ currentTarget: { form }, detail: clicks }) {
    if (clicks < 2 && form.reportValidity()) run(form);
  }
  // Escape is easy to press by accident, so it does not discard input.
  const onCancel = (event) => (isLocked || isModified.current) && event.preventDefault();
  const onClose = () => current.value?.id === id && current.set(null);
  const onKeyDown = (event) =>
    event.key === 'Enter' && (event.ctrlKey || event.metaKey) && event.currentTarget.requestSubmit();

  return html`
    <dialog ref=${element} class=${size} aria-label=${title} closedby=${isLocked ? 'none' : 'closerequest'}
      onCancel=${onCancel} onClose=${onClose}>
      <form onSubmit=${submit} onInput=${() => (isModified.current = true)} onKeyDown=${onKeyDown}>
        <h2>${title}</h2>
        <div class="dialog-body">${children}</div>
        ${error && html`<${Notice} tone="danger">${error.message}<//>`}
        <footer class="actions">
          ${overrideLabel && !isBusy && html`<${Button} kind="danger override" onClick=${override}>${overrideLabel}<//>`}
          <${Button} disabled=${isLocked} onClick=${() => element.current.close()}>
            ${(isBusy && stopLabel) || (onSubmit ? 'Cancel' : 'Close')}
          <//>
          ${onSubmit && html`
            <${Button} type="submit" kind=${kind} disabled=${Boolean(overrideLabel)} aria-busy=${isBusy}>${action}<//>`}
        </footer>
      </form>
    </dialog>`;
}

/** Asks before a destructive action. The focus starts on Cancel. */
export function confirm({ title, text, action, kind = 'danger', run }) {
  openDialog(html`<${Dialog} title=${title} action=${action} kind=${kind} onSubmit=${run}><div>${text}</div><//>`);
}

/** Shows a secret that the node returns only once. */
export function showSecret({ title, label, secret, text }) {
  const dialog = html`
    <${Dialog} title=${title}>
      <${Field} label=${label} hint=${text}>
        <textarea readonly rows="4" value=${secret} onFocus=${(event) => event.target.select()} />
      <//>
    <//>`;
  // The first token turns authentication on, which can end the anonymous session.
  openDialog(dialog, { outlivesSession: true });
}
