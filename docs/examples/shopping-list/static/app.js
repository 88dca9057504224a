import { Dunlin } from "./dunlin.js";

const BACKEND_TIMEOUT_MS = 10_000;
const RESTART_WATCH_MS = 1000;
const MAX_PROBES = 10;

async function askBackend(path) {
  const response = await fetch(path, { method: "POST", signal: AbortSignal.timeout(BACKEND_TIMEOUT_MS) });
  if (!response.ok) throw new Error(response.statusText);
  return response.json();
}

const find = (selector, parent = document) => parent.querySelector(selector);

const query = new URLSearchParams(location.search);
const nodeIndex = Number(query.get("node") ?? 1) - 1;
const list = query.get("list") ?? (await askBackend("/lists")).id;
const linkTo = (index) => `?list=${list}&node=${index + 1}`;
history.replaceState(null, "", linkTo(nodeIndex));

// Data

const DETAILS = `lists/${list}/details`;
const ITEMS = `lists/${list}/items/`;
const BOUGHT = `lists/${list}/bought/`;
const QUANTITIES = `quantities/${list}/`;

let db;
let access;
let values = new Map();

const quantityOf = (name) => Number(values.get(QUANTITIES + name) ?? 0);

async function renewToken() {
  access = await askBackend(`/lists/${list}/tokens`);
  access.renewAt = Date.now() + (access.ttl * 1000) / 2;
}

async function currentToken() {
  // If the renewal fails, the old token may still be valid.
  if (Date.now() >= access.renewAt) await renewToken().catch(console.warn);
  return access.token;
}

/** Keeps `values` up to date. The client reconnects by itself, except after a refusal such as that of an expired token. */
async function watchList() {
  // This map becomes `values` at `synced`, so that the list is not shown half loaded.
  let incoming = new Map();
  let cursor;
  while (true) {
    try {
      await renewToken();
      // With one URL, the page stays on its node. Without retries, it learns at once that there is no majority.
      db ??= new Dunlin(access.nodes[nodeIndex], { token: currentToken, retryFor: 0 });
      if (!find("nav a")) find("nav").append(...access.nodes.map((_, index) => createLink(index)));
      for await (const event of await db.watch([`lists/${list}/`, QUANTITIES], { after: cursor })) {
        cursor = event.cursor;
        if (event.type === "put") incoming.set(event.key, event.entry.value);
        if (event.type === "delete") incoming.delete(event.key);
        if (event.type === "reset") incoming = new Map();
        if (event.type === "synced") values = incoming;
        if (event.type === "synced" || event.type === "disconnected") showLive(event.type === "synced");
        render();
      }
    } catch (error) {
      console.warn("cannot watch the list", error);
      showLive(false);
      await new Promise((resolve) => setTimeout(resolve, RESTART_WATCH_MS));
    }
  }
}

/**
 * Writes to a majority, or to one replica if the node reports that it has no majority. The probe is a read, because
 * requests get 504 in the first seconds of a partition, and an increment cannot be repeated after that.
 */
async function write(ops) {
  const reads = ops.map(({ key }) => ({ op: "get", key }));
  const majority = { r: "quorum", w: "quorum" };
  for (let probe = 0; probe < MAX_PROBES; probe++) {
    try {
      await db.batch(reads, majority);
    } catch (error) {
      if (error.code === "outcome_unknown") continue;
      if (error.code === "too_few_replicas") return db.batch(ops, { r: "one", w: "one" });
      throw error;
    }
    return db.batch(ops, majority);
  }
  throw new Error("the replicas do not respond");
}

function add(name) {
  const ops = [
    // The item is written even if it exists, so that it survives a concurrent remove.
    { op: "set", key: ITEMS + name, value: "" },
    { op: "delete", key: BOUGHT + name },
  ];
  // A decrement that was concurrent with a remove leaves a negative counter.
  if (quantityOf(name) < 0) {
    ops.push({ op: "delete", key: QUANTITIES + name });
    // A second click can precede the event, and must not delete the counter again.
    values.delete(QUANTITIES + name);
  }
  ops.push({ op: "increment", key: QUANTITIES + name });
  return write(ops);
}

function decrement(name) {
  return write([{ op: "increment", key: QUANTITIES + name, by: -1 }]);
}

function setBought(name, isBought) {
  const key = BOUGHT + name;
  return write([isBought ? { op: "set", key, value: "" } : { op: "delete", key }]);
}

function remove(name) {
  return write([ITEMS, BOUGHT, QUANTITIES].map((prefix) => ({ op: "delete", key: prefix + name })));
}

// Page

const rows = new Map();
const fields = [find("#title"), find("#note")];
let lastWrite = Promise.resolve();

/** Runs writes in the order of the clicks. None is repeated, because an increment could then count twice. */
function submit(change) {
  find("#error").textContent = db ? "" : "Your change is not saved: the page is not connected";
  if (!db) return;
  lastWrite = lastWrite.then(change).catch((error) => {
    find("#error").textContent = `Your change may not be saved: ${error.message}`;
    render();
  });
}

function render() {
  const details = values.get(DETAILS) ?? {};
  for (const field of fields) {
    if (field !== document.activeElement) field.value = details[field.id] ?? "";
  }
  renderItems();
}

function showLive(isLive) {
  find("#status").textContent = isLive ? "Live" : "Connecting";
  find("#status").classList.toggle("live", isLive);
}

/** Changes rows in place, so that an update does not disturb a click or the keyboard focus. */
function renderItems() {
  for (const [name, row] of rows) {
    if (values.has(ITEMS + name)) continue;
    row.remove();
    rows.delete(name);
  }
  const keys = [...values.keys()].filter((key) => key.startsWith(ITEMS)).sort();
  for (const [position, key] of keys.entries()) {
    const name = key.slice(ITEMS.length);
    if (!rows.has(name)) {
      rows.set(name, createRow(name));
      find("ul").insertBefore(rows.get(name), find("ul").children.item(position));
    }
    const row = rows.get(name);
    find("input", row).checked = values.has(BOUGHT + name);
    find(".quantity", row).textContent = Math.max(0, quantityOf(name));
    find(".fewer", row).disabled = quantityOf(name) <= 1;
  }
}

function createRow(name) {
  const row = find("template").content.firstElementChild.cloneNode(true);
  find(".name", row).textContent = name;
  find("input", row).onchange = ({ target: { checked } }) => submit(() => setBought(name, checked));
  find(".fewer", row).onclick = () => submit(() => decrement(name));
  find(".more", row).onclick = () => submit(() => add(name));
  find(".remove", row).onclick = () => submit(() => remove(name));
  return row;
}

function createLink(index) {
  const link = document.createElement("a");
  link.textContent = `Node ${index + 1}`;
  link.href = linkTo(index);
  link.target = "_blank";
  if (index === nodeIndex) link.ariaCurrent = "page";
  return link;
}

find("form").onsubmit = (event) => {
  event.preventDefault();
  const name = find("#new-item").value.trim().toLowerCase();
  if (name) submit(() => add(name));
  event.target.reset();
};

for (const field of fields) {
  field.onchange = ({ target: { id, value } }) => submit(() => db.patch(DETAILS, { [id]: value }));
  field.onblur = () => lastWrite.then(render);
}

watchList();
