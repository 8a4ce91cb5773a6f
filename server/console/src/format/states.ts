import type { Schemas } from '../api/client';

export type Tone = 'good' | 'bad' | 'warning' | 'active' | 'neutral';

const STATES_BY_TONE: Record<Exclude<Tone, 'neutral'>, string[]> = {
  good: ['succeeded', 'active', 'alive', 'up', 'reading'],
  bad: ['failed', 'timed_out', 'lost', 'down', 'failing', 'firing'],
  warning: ['missed', 'retrying', 'paused', 'weak', 'blocked', 'outcome_unknown', 'draining', 'silenced'],
  active: ['running', 'leader'],
};

/** Returns the tone of a state of a task, run, step, attempt, worker, source, alert rule or node. */
export function toneOf(state: string): Tone {
  const match = Object.entries(STATES_BY_TONE).find(([, states]) => states.includes(state));
  return (match?.[0] as Tone | undefined) ?? 'neutral';
}

export const LIVE_STATES = ['pending', 'running', 'retrying'] as const;
export const FAILURE_STATES = ['failed', 'timed_out', 'missed'] as const;

export function isLive(state: Schemas['RunState']): boolean {
  return LIVE_STATES.some((live) => live === state);
}

/** An unfinished run counts as stuck after this long. */
export const STUCK_AFTER = '10m';
/** A task counts as late once it is overdue by this many milliseconds. */
export const LATE_AFTER_MS = 10_000;
/** How far ahead a task counts as due soon. */
export const DUE_SOON = '6h';
