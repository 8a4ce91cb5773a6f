// Definitions as YAML. Import this module dynamically: most visits do not need the library.
import { parse, stringify } from 'yaml';

import { exactNumber, parseJson } from './json';

export function toYaml(value: object): string {
  return stringify(parse(JSON.stringify(value), { intAsBigInt: true }), { lineWidth: 0, compat: 'yaml-1.1' });
}

/** `required` names the field that the definition cannot do without. */
export function fromYaml(text: string, required = 'a target'): object {
  const value: unknown = parse(text, { intAsBigInt: true, merge: true, logLevel: 'error' });
  if (!value || typeof value !== 'object' || Array.isArray(value)) {
    throw new Error(`A definition is a mapping of fields, with at least ${required}.`);
  }
  return parseJson(
    JSON.stringify(value, (_, part) => (typeof part === 'bigint' ? exactNumber(`${part}`) : part)),
  ) as object;
}
