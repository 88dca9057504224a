// Rendering with Preact, and the hooks that connect components to shared state and to the API.

import htm from '../vendor/htm.js';
import { h } from '../vendor/preact.js';
import { useEffect, useMemo, useState } from '../vendor/preact-hooks.js';

export { render } from '../vendor/preact.js';
export { useEffect, useLayoutEffect, useMemo, useRef, useState } from '../vendor/preact-hooks.js';

/** The template tag for all markup. Interpolated strings become text nodes or attribute values, never HTML. */
export const html = htm.bind(h);

/** A value that components can subscribe to with `useStore`. */
export class Store extends EventTarget {
  constructor(value) {
    super();
    this.value = value;
  }

  set(value) {
    this.value = value;
    this.dispatchEvent(new Event('change'));
  }
}

export function useStore(store) {
  const [, setValue] = useState(store.value);
  useEffect(() => {
    const update = () => setValue(store.value);
    // The value may have changed between rendering and this effect.
    update();
    store.addEventListener('change', update);
    return () => store.removeEventListener('change', update);
  }, [store]);
  return store.value;
}

/** True while the tab is visible. Hidden tabs put no load on the cluster. */
export const visible = new Store(!document.hidden);
document.addEventListener('visibilitychange', () => visible.set(!document.hidden));

/** Under constant reloading, this pause separates two requests. */
const RELOAD_PAUSE_MS = 500;

/**
 * Calls `load` whenever `inputs` change, and every `intervalMs` if that is given.
 *
 * Returns `{data, error, reload}`. Both `data` and `error` are undefined during the first load. A failed reload keeps
 * the previous data. Only one load runs at a time.
 */
export function useResource(load, inputs, intervalMs) {
  const [, setRevision] = useState(0);
  const resource = useMemo(() => {
    let isLoading = false;
    let isStale = false;
    const state = { data: undefined, error: undefined, isActive: true };
    state.reload = async () => {
      isStale = true;
      if (isLoading) return;
      isLoading = true;
      while (isStale && state.isActive) {
        isStale = false;
        try {
          Object.assign(state, { data: await state.load(state.data), error: undefined });
        } catch (error) {
          state.error = error;
        }
        setRevision((revision) => revision + 1);
        await sleep(RELOAD_PAUSE_MS);
      }
      isLoading = false;
    };
    return state;
  }, inputs);
  resource.load = load;
  useEffect(() => {
    resource.reload();
    const timer = intervalMs && setInterval(() => visible.value && resource.reload(), intervalMs);
    return () => {
      resource.isActive = false;
      clearInterval(timer);
    };
  }, [resource]);
  return resource;
}

export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
