// Warns of mistakes in a step that no rule of the journal can refuse, because released programs may rely on them.
import { warn } from '../errors.js';
import { labelOf } from './steps.js';

const warned = new Set<string>();

function warnOnce(step: string, trap: string): void {
  if (!warned.has(trap)) warn(`${labelOf(step)}: ${trap}`);
  warned.add(trap);
}

/** Only the source of a function has the names of its parameters. One with brackets in its list is not read. */
export function warnOfFilledParameter(step: string, body: (...args: never[]) => unknown, given: number): void {
  if (body.length > given) return;
  const parameters = /^[\w\s$*]*\(([^()[\]{}]*)\)/.exec(String(body))?.[1]?.split(',');
  const name = /^\s*([\w$]+)\s*=/.exec(parameters?.[given] ?? '')?.[1];
  if (!name || /key/i.test(name)) return;
  const advice = 'Pass that value as an argument, and add a parameter `key` after it';
  warnOnce(step, `the step's key goes into the optional parameter "${name}" of its body. ${advice}`);
}

export function warnOfChangedInput(step: string, hasChanged: () => boolean): void {
  try {
    if (!hasChanged()) return;
  } catch {
    // The input is no longer JSON.
  }
  warnOnce(step, 'its body has changed an argument, and that change is gone after the next wait. Return the new value');
}
