import type { Schemas } from '../api/client';

const WITHOUT_ERROR: Partial<Record<Schemas['RunState'], string>> = {
  failed: 'It failed without an error message.',
  timed_out: 'It ran out of time.',
  missed: 'It did not start in time.',
};

/** Returns whether a durable function waits for a sleep, a signal or a call. */
export function isParked(run: Schemas['RunView']): boolean {
  return !!run.durable && run.state === 'pending' && !!run.retry_at;
}

/** Returns what went wrong in a run, or nothing. For a run that ended in failure it is never empty. */
export function errorOf({ state, error, attempts }: Schemas['RunView']): string {
  if (state === 'succeeded') return '';
  return error || attempts.at(-1)?.error || (WITHOUT_ERROR[state] ?? '');
}

/** Returns a run's state, with a delay, a pause and a function's wait as states of their own. */
export function stateOf(run: Schemas['RunView']): string {
  if (isParked(run)) return 'waiting';
  return run.delayed ? 'delayed' : run.paused ? 'paused' : run.state;
}
