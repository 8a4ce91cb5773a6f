// Definitions as YAML. The library only finds the structure. What a value means, and what is refused, must be the same as
// in `campanile apply` (tools/definitions/src/documents/from_yaml.rs).
// Import this module dynamically: most visits do not need the library.
import { isAlias, isMap, isScalar, isSeq, parseAllDocuments, parseDocument, type ParsedNode } from 'yaml';

import { exactNumber, inOrder, isFields, parseJson, toJson, withValue, type Fields, type Path } from './json';

/** With this schema, the library leaves every scalar as text. */
export const SYNTAX_ONLY = { schema: 'failsafe', uniqueKeys: false, prettyErrors: false, logLevel: 'error' } as const;
/** The most characters that all aliases may stand for. */
const MAX_ALIAS_SIZE = 16 << 20;
/** YAML allows a key of more than 1024 characters only after `?`. */
const MAX_SIMPLE_KEY = 1000;
/** Characters that cannot be seen, or that change the direction of text. */
const HIDDEN = /(?![ \n\u200d])[\p{Cc}\p{Cf}\p{Z}\ufffe\uffff]/gu;

/** Returns the value of an unquoted scalar. Throws if YAML readers disagree about it, or if JSON cannot hold it. */
function unquotedValue(text: string): unknown {
  const ambiguous = (other: string): Error =>
    new Error(`${text} is ambiguous: write ${other}, or "${text}" for a string`);
  if (/^(|~|null|Null|NULL)$/.test(text)) return null;
  if (/^(true|True|TRUE|false|False|FALSE)$/.test(text)) return /^t/i.test(text);
  if (/^(yes|Yes|YES|on|On|ON)$/.test(text)) throw ambiguous('true');
  if (/^(no|No|NO|off|Off|OFF)$/.test(text)) throw ambiguous('false');
  const integer = /^0(x[\da-fA-F]+|o[0-7]+)$/.test(text) ? BigInt(text) : undefined;
  if (/^[-+]?\.(inf|Inf|INF|nan|NaN|NAN)$/.test(text) || (integer ?? 0n) >> 128n) {
    throw new Error(`JSON cannot represent the number ${text}; write "${text}" for a string`);
  }
  if (integer !== undefined) return exactNumber(`${integer}`);
  if (/^[-+]?\d+_[\d_]*$/.test(text)) throw ambiguous('a number without underscores');
  const [isNumber, sign = '', whole = '', fraction, exponent = ''] =
    /^(?:\+|(-))?(?=\.?\d)(\d*)(?:\.(\d*))?([eE][-+]?\d+)?$/.exec(text) ?? [];
  if (!isNumber) return text;
  if (/^0./.test(whole)) throw ambiguous('a number without leading zeros');
  return exactNumber(`${sign}${whole || 0}${fraction ? `.${fraction}` : ''}${exponent}`);
}

/** Returns the value of each document that is not empty. */
function parseYaml(text: string): unknown[] {
  const errorAt = (offset: number, message: string): Error => {
    const lines = text.slice(0, offset).split('\n');
    return new Error(`line ${lines.length}, column ${(lines.at(-1)?.length ?? 0) + 1}: ${message}`);
  };
  const anchors = new Map<string, unknown>();
  let aliasSize = 0;

  function read(node: ParsedNode | null): unknown {
    if (!node) return null;
    const error = (message: string): Error => errorAt(node.range[0], message);
    if (isAlias(node)) {
      const value = anchors.get(node.source);
      if (value === undefined) {
        throw error('no earlier value has this anchor; put a value that starts with * in quotes');
      }
      aliasSize += toJson(value).length;
      if (aliasSize > MAX_ALIAS_SIZE) throw error(`the aliases expand to more than ${MAX_ALIAS_SIZE >> 20} MiB`);
      return value;
    }
    // An unquoted expression such as `!payload.ok` would otherwise lose its negation.
    if (node.tag && node.tag !== 'tag:yaml.org,2002:str') {
      throw error(`the tag ${node.tag} is not supported; put a value that starts with ! in quotes`);
    }
    if (node.anchor) anchors.delete(node.anchor);
    let value: unknown;
    if (isScalar(node)) {
      try {
        value = node.type === 'PLAIN' && !node.tag ? unquotedValue(node.source) : node.source;
      } catch (thrown) {
        throw error((thrown as Error).message);
      }
    } else {
      value = isSeq(node) ? node.items.map(read) : readFields(node.items);
    }
    if (node.anchor) anchors.set(node.anchor, value);
    return value;
  }

  /** Merged fields take the place of `<<`, unless the mapping or an earlier merge has their key. */
  function readFields(pairs: { key: ParsedNode; value: ParsedNode | null }[]): Fields {
    const keys = new Set<string>();
    const entries = pairs.map(({ key, value }) => {
      const error = (message: string): Error => errorAt(key.range[0], message);
      if (!isScalar(key)) throw error('a key must be a string; put a value that starts with {{ in quotes');
      const name = key.source;
      const isPlain = key.type === 'PLAIN';
      if (isPlain && !name) throw error('a key is missing before the colon');
      if (isPlain && /^\p{White_Space}/u.test(name)) throw error('this is a special space; use plain spaces');
      if (keys.has(name)) throw error(`duplicate key ${toJson(name)}`);
      keys.add(name);
      if (key.anchor) anchors.delete(key.anchor);
      if (!isPlain || name !== '<<') return { name, value: read(value) };
      const merged = [read(value)].flat();
      if (!merged.every(isFields)) throw error('<< takes a mapping, or a list of mappings');
      return { name, merged: merged.flatMap(Object.entries<unknown>) };
    });
    return inOrder(
      entries.flatMap(
        ({ name, value, merged }) => merged?.filter(([key]) => !keys.has(key) && keys.add(key)) ?? [[name, value]],
      ),
    );
  }

  const forbidden = text.search(/(?![\t\n\r\x85])\p{Cc}|[\ufffe\uffff]|(?!^)\ufeff/u);
  if (forbidden >= 0) throw errorAt(forbidden, 'write this invisible character as an escape, in double quotes');
  const values = parseAllDocuments(text, SYNTAX_ONLY).map(({ errors: [error], contents }) => {
    if (error) throw errorAt(error.pos[0], error.message);
    anchors.clear();
    return read(contents);
  });
  return values.filter((value) => value !== null);
}

/** Reads YAML or JSON. `required` names the field that the definition cannot do without. */
export function fromYaml(text: string, required = 'a target'): Fields {
  const isJson = /^\s*\{(?!\s*[\p{Alphabetic}'])/u.test(text) && !/^---$/m.test(text);
  const [value, ...others] = isJson ? [parseJson(text)] : parseYaml(text);
  if (others.length) throw new Error('The text has several definitions. Keep one.');
  if (!isFields(value)) throw new Error(`A definition is a mapping of fields, with at least ${required}.`);
  // These hold anchors, and the schema for an editor.
  return inOrder(Object.entries(value).filter(([name]) => !name.startsWith('x-') && name !== '$schema'));
}

/** Returns whether readers of YAML 1.1 and 1.2 take a text without quotes for that string. */
function needsNoQuotes(text: string): boolean {
  if (!/^[\p{L}\p{N}/]/u.test(text) || /\n|: | #|[ :]$|^([yn]|\d[\d_:.TZ+-]*|0b[01]+)$/i.test(text)) return false;
  try {
    return text.search(HIDDEN) < 0 && unquotedValue(text) === text;
  } catch {
    return false;
  }
}

function writeString(text: string): string {
  const escape = (character: string): string => {
    const code = character.codePointAt(0) ?? 0;
    return code > 0xffff ? `\\U${code.toString(16).padStart(8, '0')}` : `\\u${code.toString(16).padStart(4, '0')}`;
  };
  return needsNoQuotes(text) ? text : JSON.stringify(text).replace(HIDDEN, escape);
}

/** Writes a value whose first line is already indented by `indent`. */
function write(value: unknown, indent: string): string {
  const isBlock = (part: unknown): boolean => (Array.isArray(part) || isFields(part)) && Object.keys(part).length > 0;
  if (typeof value === 'string') {
    const fitsBlock = /^\S.*\n/.test(value) && !/ $/m.test(value) && !value.endsWith('\n\n');
    if (!fitsBlock || value.search(HIDDEN) >= 0) return `${writeString(value)}\n`;
    return `|${value.endsWith('\n') ? '' : '-'}\n${value.trimEnd().replace(/^(?=.)/gm, indent)}\n`;
  }
  if (!isBlock(value)) return `${toJson(value)}\n`;
  const inner = `${indent}  `;
  if (Array.isArray(value)) return value.map((item) => `- ${write(item, inner)}`).join(indent);
  const fields = Object.entries(value as Fields).filter(([, field]) => field !== undefined);
  const lines = fields.map(([name, field]) => {
    const key = writeString(name);
    const start = key.length > MAX_SIMPLE_KEY ? `? ${key}\n${indent}` : key;
    return `${start}:${isBlock(field) ? `\n${inner}` : ' '}${write(field, inner)}`;
  });
  return lines.join(indent);
}

export function toYaml(value: object): string {
  return write(value, '');
}

/** Changes one value of a definition. The text of its other top-level fields stays, with their comments, if it can. */
export function setInYaml(text: string, path: [string, ...Path], value: unknown): string {
  const [name] = path;
  const wanted = withValue(fromYaml(text), path, value) as Fields;
  const { contents } = parseDocument(text, SYNTAX_ONLY);
  const old = isMap(contents) ? contents.items.find(({ key }) => isScalar(key) && key.source === name) : undefined;
  const [from, to] = old ? [old.key.range[0], (old.value ?? old.key).range[1]] : [text.length, text.length];
  const field = name in wanted ? toYaml({ [name]: wanted[name] }) : '';
  const rest = text.slice(to).replace(text[to - 1] === '\n' ? '' : /^.*\n?/, '');
  const spliced = text.slice(0, from).replace(/(?<=[^\n])$/, '\n') + field + rest;
  try {
    if (toJson(fromYaml(spliced)) === toJson(wanted)) return spliced;
  } catch {
    // The text is JSON, or the field had an anchor.
  }
  return toYaml(wanted);
}
