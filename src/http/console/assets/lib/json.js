// Works on JSON as text. Parsing and serializing it again would round large numbers and drop repeated names.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

/** Without a limit, the indentation of deeply nested JSON would grow quadratically. */
const MAX_INDENT = 24;

export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

export const isObjectOrArray = (text) => /^\s*[[{]/.test(text) && isJson(text);

/** Splits valid JSON into `{text, kind}` parts that are indented. Punctuation has no `kind`. */
export function indented(json) {
  let depth = 0;
  const newline = (change) => `\n${'  '.repeat(Math.min((depth += change), MAX_INDENT))}`;
  return json.match(TOKEN).map((text, index, tokens) => {
    if (text === '{' || text === '[') return { text: text + newline(1) };
    if (text === '}' || text === ']') return { text: newline(-1) + text };
    if (text === ',') return { text: text + newline(0) };
    if (text === ':') return { text: ': ' };
    return { text, kind: tokens[index + 1] === ':' ? 'name' : text.startsWith('"') ? 'string' : 'literal' };
  });
}
