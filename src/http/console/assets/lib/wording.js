// The node words its messages for the API and the command line. This gives them the words and controls of the console.

/** The node quotes keys, prefixes and names, which must stay as they are. */
const QUOTED = /"(?:[^"\\]|\\.)*"/g;

/** @type {[string, number][]} */
const UNITS = [
  ['year', 365 * 86_400_000],
  ['day', 86_400_000],
  ['hour', 3_600_000],
  ['minute', 60_000],
  ['second', 1000],
];

/** The labels of the forms for the API's names. */
const LABELS = new Map([
  ['blind_writes', 'for plain writes'],
  ['capacity', 'weight'],
  ['content_type', 'the content type'],
  ['history_ms', 'the history'],
  ['max_bytes', 'the quota'],
  ['order_by', 'sorting'],
  ['partition_segments', 'partition segments'],
  ['ttl_ms', 'the TTL'],
]);

/**
 * Applied in this order. A command stays only if no control does the same.
 * @type {[RegExp, string][]}
 */
const PHRASES = [
  // Advice about parameters that the console does not offer.
  [/; allowed: numbers followed by .*/, ''],
  [/; plain reads and writes of eventual keys can do without a majority.*/, ''],
  [/, or raise the timeout/, ''],
  [/\. To confirm this, send force=true.*/, ''],
  [/\. Only `--consistency strong` on its own/, '. Only a change of the consistency to Strong'],

  // The forms let only whole numbers pass.
  [/.*\bexpected u\d+\b.*/, 'a number is too large'],
  [/must be a number of milliseconds.*/, 'is too long'],

  [/^ttl /, 'the expiry '],
  [/^capacity /, 'the weight '],
  [/^r and w /, 'the read and write quorums '],
  [/\b(the setting|has) r\b/g, '$1 read quorum'],
  [/\b(the setting|has) w\b/g, '$1 write quorum'],
  [/\bthe setting sloppy\b/, 'the setting for sloppy quorums'],

  [/create it with `dunlin namespace set .*/, 'add it to the indexes on the Namespaces page'],
  [/change it with the operation increment .*/, 'use Increment, or delete it'],
  [/(?:run|stage) `dunlin cluster leave \S+ --dead`/g, 'stage a removal with "Declare the node dead" on the Layout page'],
  [/with `dunlin cluster leave NODE --dead`/g, 'on the Layout page'],
  [/ with `dunlin cluster apply --wait`/g, ' on the Layout page'],
  [/`dunlin cluster apply(?: --wait)?`/g, 'select Apply'],
  [/repeat the command with --force/, 'run `dunlin cluster apply --force`'],
  [/(?:run )?`dunlin cluster abort`(?! discards)/g, 'select Discard'],
  [/`dunlin cluster abort` discards it/, 'To cancel it, select Discard'],
  [/\babort(?= and stage| them first)/, 'discard'],
  [/run `dunlin cluster replicas (\d+)`/, 'stage a change of the number of replicas to $1'],
  [/`dunlin cluster (?:join NODE|invite)`/g, 'Invite a node'],
  [/`dunlin cluster replace`/g, 'Stage a change'],
  [/until `dunlin cluster resume`/, 'until transfers are resumed on the Layout page'],
  [/`dunlin cluster layout` shows one live version/, 'the Layout page shows that it has finished'],
  [/(?<=\. )`dunlin cluster status`/g, 'The overview'],
  [/`dunlin cluster status`/g, 'the overview'],
];

/** @type {Map<string, string>} */
let nodeNames = new Map();

/** @param {{id: string, name: string}[]} members The nodes whose ids messages can contain. */
export function setMembers(members) {
  nodeNames = new Map(members.map(({ id, name }) => [id, name]));
}

/** @param {string} digits A number of milliseconds. */
function spanOf(digits) {
  const ms = Number(digits);
  const [unit, length] = UNITS.find(([, each]) => ms % each === 0) ?? ['second', 1000];
  return `${ms / length} ${unit}${ms === length ? '' : 's'}`;
}

/** @type {(match: string, subject: string, least: string, most: string) => string} */
const rangeOf = (_, subject, least, most) =>
  `${subject} must be ${least === '1' ? 'more than 0' : `at least ${spanOf(least)}`} and at most ${spanOf(most)}`;

/** @param {string} message */
export function reworded(message) {
  /** @type {string[]} */
  const quotes = [];
  let text = message
    .replace(QUOTED, (quote) => `"${quotes.push(quote) - 1}"`)
    .replace(/^where\[(\d+)\][.\w]*/, (_, index) => `condition ${Number(index) + 1}`)
    .replace(/^indexes\[(\d+)\]/, (_, index) => `index ${Number(index) + 1}`)
    .replace(/(\w+_ms) must be between (\d+) and (\d+)/, rangeOf)
    .replace(/(\w+) is not a duration from (\d+)ms to (\d+)ms/, rangeOf);
  for (const [phrase, replacement] of PHRASES) text = text.replace(phrase, replacement);
  return text
    .replace(/(?<![\w./-])\w+(?![\w/-])/g, (word) => LABELS.get(word) ?? nodeNames.get(word) ?? word)
    .replace(/"(\d+)"/g, (quote, index) => quotes[Number(index)] ?? quote);
}
