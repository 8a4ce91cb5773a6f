// Checks and encodes a step before anything is done for it. A key must be the same in every version of every SDK.
import { createHash } from 'node:crypto';

import { parse, throughJson } from '../app/schema.js';
import { rejectUnknown } from '../checks.js';
import type { StepReport } from '../generated/types.js';
import { formatDuration, type Duration } from '../time.js';
import type { CallableTask, StepWaitOptions } from './steps.js';
import { warnOfChangedInput, warnOfFilledParameter } from './traps.js';

const MAX_NAME_BYTES = 128;

/** A step as the code has asked for it. */
export type AskedStep = { name: string } & (
  | { kind: 'run'; body: (...args: unknown[]) => unknown; args: unknown[] }
  | { kind: 'sleep'; length: Duration }
  | { kind: 'wait'; options: StepWaitOptions | undefined }
  | { kind: 'call'; task: CallableTask | string; payload: unknown }
);

export type StepFields = Omit<StepReport, 'step' | 'key'>;

export interface CheckedStep {
  name: string;
  kind: AskedStep['kind'];
  key: string;
  body?: (key: string) => Promise<unknown>;
  /** Returns what opens a sleep, a wait or a call. A replay must not ask: a time that was left may be negative by then. */
  open?: () => StepFields;
  /** Converts the stored output. */
  read?: (output: unknown) => unknown;
}

export async function checkStep(seed: string, step: AskedStep): Promise<CheckedStep> {
  const { name, kind } = step;
  checkName(name, 'a name');
  const keyed = (input: unknown): CheckedStep => {
    const text = sortedJson([seed, name, kind, throughJson(input)]);
    return { name, kind, key: createHash('sha256').update(text).digest('hex') };
  };
  switch (kind) {
    case 'run': {
      const { body, args } = step;
      if (typeof body !== 'function') throw new TypeError('its body is not a function');
      const checked = keyed(args);
      const run = async (key: string): Promise<unknown> => {
        warnOfFilledParameter(name, body, args.length);
        const output = await body(...args, key);
        if (args.some((arg) => typeof arg === 'object'))
          warnOfChangedInput(name, () => keyed(args).key !== checked.key);
        return output;
      };
      return { ...checked, body: run };
    }
    case 'sleep':
      return { ...keyed(null), open: () => ({ sleep: span('its length', step.length) }), read: () => undefined };
    case 'wait': {
      if (typeof (step.options ?? {}) !== 'object') throw new TypeError('its options must be an object');
      const { timeout, prompt, data, signal, ...rest } = step.options ?? {};
      rejectUnknown(rest);
      if (typeof (prompt ?? '') !== 'string') throw new TypeError('its prompt must be a string');
      if (signal !== undefined) checkName(signal, 'the name of a signal');
      const payload = throughJson(data);
      const open = (): StepFields => ({
        signal: { prompt, name: signal },
        payload,
        timeout: timeout === undefined ? undefined : span('its timeout', timeout),
      });
      return { ...keyed(signal === undefined ? [prompt, payload] : [prompt, payload, signal]), open };
    }
    case 'call': {
      const { task: target, payload: given } = step;
      const isName = typeof target === 'string';
      if (!isName && !target?.checkPayload) throw new TypeError("it needs a task of an app, or a task's name");
      const task = isName ? target : target.name;
      const payload = isName ? throughJson(given) : await target.checkPayload(given);
      const read = isName ? undefined : (output: unknown) => parse(target.values.resultSchema, output, 'its result');
      return { ...keyed([task, payload]), open: () => ({ task, payload }), read };
    }
  }
}

function checkName(name: unknown, subject: string): void {
  if (typeof name !== 'string' || Buffer.byteLength(name) > MAX_NAME_BYTES || /^\.*$|[\p{Cc}\p{Cs}]/u.test(name)) {
    throw new TypeError(
      `${subject} must be 1 to ${MAX_NAME_BYTES} bytes of text, without control characters or only dots`,
    );
  }
}

function span(subject: string, length: Duration): string {
  return formatDuration(subject, typeof length === 'number' ? Math.max(length, 0) : length).toWellFormed();
}

/** Sorts by UTF-8, as other languages do. An object would put its numeric fields first. */
function sortedJson(value: unknown): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(sortedJson).join()}]`;
  const fields = Object.entries(value).sort(([a], [b]) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
  return `{${fields.map(([name, item]) => `${JSON.stringify(name)}:${sortedJson(item)}`).join()}}`;
}
