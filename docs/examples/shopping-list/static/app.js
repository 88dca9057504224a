import { Connection, fetchJson } from "./connection.js";

const find = (selector, parent = document) => parent.querySelector(selector);

const query = new URLSearchParams(location.search);
const nodeIndex = Number(query.get("node") ?? 1) - 1;
const list = query.get("list") ?? (await fetchJson("/lists", { method: "POST" })).id;
const linkTo = (index) => `?list=${list}&node=${index + 1}`;
history.replaceState(null, "", linkTo(nodeIndex));

// Data

const DETAILS = `lists/${list}/details`;
const ITEMS = `lists/${list}/items/`;
const BOUGHT = `lists/${list}/bought/`;
const QUANTITIES = `quantities/${list}/`;

const db = new Connection({
  tokenUrl: `/lists/${list}/tokens`,
  nodeIndex,
  prefixes: [`lists/${list}/`, QUANTITIES],
  onChange: render,
});

const quantityOf = (name) => Number(db.values.get(QUANTITIES + name) ?? 0);

function add(name) {
  const ops = [
    // The item is written even if it exists, so that it survives a concurrent remove.
    { op: "put", key: ITEMS + name, value: "" },
    { op: "delete", key: BOUGHT + name },
  ];
  // A decrement that was concurrent with a remove leaves a negative counter.
  if (quantityOf(name) < 0) {
    ops.push({ op: "delete", key: QUANTITIES + name });
    // A second click can precede the event, and must not delete the counter again.
    db.values.delete(QUANTITIES + name);
  }
  ops.push({ op: "increment", key: QUANTITIES + name });
  return db.batch(ops);
}

function decrement(name) {
  return db.batch([{ op: "increment", key: QUANTITIES + name, by: -1 }]);
}

function setBought(name, isBought) {
  const key = BOUGHT + name;
  return db.batch([isBought ? { op: "put", key, value: "" } : { op: "delete", key }]);
}

function remove(name) {
  return db.batch([ITEMS, BOUGHT, QUANTITIES].map((prefix) => ({ op: "delete", key: prefix + name })));
}

// Page

const rows = new Map();
const fields = [find("#title"), find("#note")];
let lastWrite = Promise.resolve();

/** Runs writes in the order of the clicks. None is repeated, because an increment could then count twice. */
function submit(write) {
  find("#error").textContent = "";
  lastWrite = lastWrite.then(write).catch((error) => {
    find("#error").textContent = `Your change may not be saved: ${error.message}`;
    render();
  });
}

function render() {
  const details = JSON.parse(db.values.get(DETAILS) ?? "{}");
  for (const field of fields) {
    if (field !== document.activeElement) field.value = details[field.id] ?? "";
  }
  renderItems();
  find("#status").textContent = db.isLive ? "Live" : "Connecting";
  find("#status").classList.toggle("live", db.isLive);
  if (!find("nav a")) find("nav").append(...db.nodes.map((_, index) => createLink(index)));
}

/** Changes rows in place, so that an update does not disturb a click or the keyboard focus. */
function renderItems() {
  for (const [name, row] of rows) {
    if (db.values.has(ITEMS + name)) continue;
    row.remove();
    rows.delete(name);
  }
  const keys = [...db.values.keys()].filter((key) => key.startsWith(ITEMS)).sort();
  for (const [position, key] of keys.entries()) {
    const name = key.slice(ITEMS.length);
    if (!rows.has(name)) {
      rows.set(name, createRow(name));
      find("ul").insertBefore(rows.get(name), find("ul").children.item(position));
    }
    const row = rows.get(name);
    find("input", row).checked = db.values.has(BOUGHT + name);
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
