// Fits the output of an approval to its step's `fail_unless`, so that a yes does not fail the run by mistake.
import { isFields } from '../../format/json';

const FIELD = /\boutput\.([A-Za-z_]\w*)(?![\w(])/g;

function fieldsOf(condition: string): string[] {
  return [...new Set([...condition.matchAll(FIELD)].map(([, name = '']) => name))];
}

/** Returns the text to start from. A field that the condition reads is true if that is all it asks, and else null. */
export function firstOutput(condition: string): string {
  const terms = condition.split('&&').map((term) => term.trim().replace(/\s*==\s*true$/, ''));
  const pairs = fieldsOf(condition).map((name) => `"${name}": ${terms.includes(`output.${name}`) || null}`);
  return `{${pairs.join(', ') || '"ok": true'}}`;
}

/** Returns a field that the condition certainly reads, and that the output lacks. */
export function missingField(condition: string, output: unknown): string | undefined {
  if (/\bhas\(|\bnull\b|\|\||\?/.test(condition)) return undefined;
  return fieldsOf(condition).find((name) => !isFields(output) || (output[name] ?? null) === null);
}
