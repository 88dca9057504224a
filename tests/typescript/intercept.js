// The scenarios inject faults by replacing `fetch`. In Node.js, the client calls `fetch` only with a custom dispatcher.

const DISPATCHER = Symbol.for("undici.globalDispatcher.1");

// This loads the default dispatcher.
new Headers();
const standard = globalThis[DISPATCHER];
const custom = { dispatch: (options, handler) => standard.dispatch(options, handler) };

let current = globalThis.fetch;
Object.defineProperty(globalThis, "fetch", {
  get: () => current,
  set(replacement) {
    current = replacement;
    globalThis[DISPATCHER] = replacement.name === "bound fetch" ? standard : custom;
  },
});
