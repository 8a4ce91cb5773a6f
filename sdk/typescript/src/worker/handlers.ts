// A worker's handlers, and the choice of one for a run.
import { createHash } from 'node:crypto';

import { checkHandler } from '../checks.js';
import { warn } from '../errors.js';
import type { DurableOptions } from '../functions/steps.js';
import type { ClaimedRun } from '../generated/types.js';
import type { JobHandler, JobMiddleware } from './job.js';

/** The runs that a handler takes. A step or an undo without `workflow` matches in any workflow. */
export type Selector =
  | { task: string }
  | { workflow: string }
  | { step: string; workflow?: string }
  | { undo: string; workflow?: string }
  | 'default';

export interface Registered extends Required<DurableOptions> {
  handler: JobHandler;
}

function keyOf(selector: Selector): string {
  if (selector === 'default') return 'all other runs';
  if ('task' in selector) return `task "${selector.task}"`;
  const parts = Object.entries(selector).filter(([, name]) => name !== undefined);
  return parts.map(([kind, name]) => `${kind === 'undo' ? 'the undo of step' : kind} "${name}"`).join(' of ');
}

/** Returns the selectors that match a run, the best one first. */
function selectorsOf({ task, workflow: context }: ClaimedRun): [Selector, ...Selector[]] {
  if (!context) return [{ task }];
  const { task: workflow, step, undo } = context;
  const anywhere = undo ? { undo: step } : { step };
  if (task !== workflow) return [{ ...anywhere, workflow }, { task }, anywhere];
  // The workflow's handler may be the one that did the step, and would do it again.
  return [{ ...anywhere, workflow }, anywhere, ...(undo ? [] : [{ workflow }])];
}

/** Names what a run needs a handler for. */
export function subjectOf(run: ClaimedRun): string {
  return keyOf(selectorsOf(run)[0]) + (run.app ? ` of the app "${run.app}"` : '');
}

export class Handlers {
  readonly #handlers = new Map<string, Registered>();
  /** The first is outermost. */
  readonly middleware: JobMiddleware[] = [];
  readonly #warnedSteps = new Set<string>();
  readonly #app: string | undefined;
  #id: string | undefined;
  hasDurable = false;

  /** The handlers of a named app take no run of another one. */
  constructor(app: string | undefined) {
    this.#app = app;
  }

  get isEmpty(): boolean {
    return this.#handlers.size === 0;
  }

  /** The same in all workers that handle the same runs. A worker that handles every run has none. */
  get id(): string | undefined {
    if (!this.#app && !this.hasDurable && this.#handlers.has(keyOf('default'))) return undefined;
    const keys = (): string[] => [...this.#handlers].map(([key, { durable }]) => (durable ? `${key}, durable` : key));
    const hash = (): string =>
      createHash('sha256')
        .update(keys().sort().join('\n'))
        .update(this.#app ? `\napp ${this.#app}` : '')
        .digest('hex');
    return (this.#id ??= hash().slice(0, 16));
  }

  add(selectors: [Selector, ...Selector[]], registered: Registered): void {
    checkHandler(keyOf(selectors[0]), registered.handler);
    const keys = selectors.map(keyOf);
    const taken = keys.find((key) => this.#handlers.has(key));
    if (taken) throw new Error(`there is already a handler for ${taken}`);
    for (const key of keys) this.#handlers.set(key, registered);
    this.hasDurable ||= registered.durable;
    this.#id = undefined;
  }

  find(run: ClaimedRun): Registered | undefined {
    if (this.#app && run.app && run.app !== this.#app) return undefined;
    for (const selector of [...selectorsOf(run), 'default' as const]) {
      const handler = this.#handlers.get(keyOf(selector));
      if (!handler) continue;
      if (selector !== 'default' && 'step' in selector && !selector.workflow) this.#warnOfOtherTask(selector.step, run);
      return handler;
    }
    return undefined;
  }

  #warnOfOtherTask(step: string, { task, workflow }: ClaimedRun): void {
    if (task === workflow?.task || this.#warnedSteps.has(step)) return;
    this.#warnedSteps.add(step);
    warn(
      `the handler for "${step}" gets a job of the task "${task}", only because a step of "${workflow?.task}" has that name. ` +
        'If that is meant, register it with worker.step(). Otherwise give worker.task() the option { steps: false }',
    );
  }
}
