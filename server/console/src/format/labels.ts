// Labels as people type them: `team=billing, customer="Acme Inc"`. No part of a text is ever ignored, because a filter
// that drops a term selects more than was meant.

const QUOTED = String.raw`"(?:[^"\\\p{Cc}]|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*"`;
/** An unquoted `team!=web` or `team==web` is a comparison that labels do not have. */
const PLAIN_KEY = String.raw`[^\s,="]*[^\s,="!<>~]`;
const PLAIN_VALUE = String.raw`(?!=)[^\s,"]*`;
const TERM = new RegExp(String.raw`(${QUOTED}|${PLAIN_KEY})=(${QUOTED}|${PLAIN_VALUE})(?![^\s,])|[^\s,]+`, 'gu');

const unquote = (text: string): string => (text.startsWith('"') ? (JSON.parse(text) as string) : text);

/** Throws if a term is not `key=value`, or if a key has two values. */
export function parseLabels(text: string): Record<string, string> {
  const labels = new Map<string, string>();
  for (const [term, quotedKey = '', quotedValue = ''] of text.matchAll(TERM)) {
    const key = unquote(quotedKey);
    const value = unquote(quotedValue);
    if (!key || key.includes('=')) {
      throw new Error(`${term} is not a label. Write key=value, or key="a value" if it has spaces or commas.`);
    }
    if ((labels.get(key) ?? value) !== value) throw new Error(`The label ${key} has two values. Keep one.`);
    labels.set(key, value);
  }
  return Object.fromEntries(labels);
}

/** Returns why a text is not a list of labels, if it is not. */
export function labelError(text: string): string | undefined {
  try {
    parseLabels(text);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

/** Returns the values of the API's `label` parameter for a filter. Throws as `parseLabels` does. */
export function labelTerms(filter: string): string[] {
  return Object.entries(parseLabels(filter)).map(([key, value]) => `${key}=${value}`);
}

/** Writes a label so that `parseLabels` reads it back. */
export function formatLabel(key: string, value: string): string {
  const quote = (text: string, plain: string): string =>
    new RegExp(`^${plain}$`).test(text) ? text : JSON.stringify(text);
  return `${quote(key, PLAIN_KEY)}=${quote(value, PLAIN_VALUE)}`;
}
