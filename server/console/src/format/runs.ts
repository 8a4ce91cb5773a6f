import type { Schemas } from '../api/client';

const WITHOUT_ERROR: Partial<Record<Schemas['RunState'], string>> = {
  failed: 'It failed without an error message.',
  timed_out: 'It ran out of time.',
  missed: 'It did not start in time.',
};

const PERCENT = new Intl.NumberFormat('en', { style: 'percent', roundingMode: 'floor' });

/** Returns whether a durable function waits for a sleep, a signal or a call. */
export function isParked(run: Schemas['RunView']): boolean {
  return !!run.durable && run.state === 'pending' && !!run.retry_at;
}

/** Returns what went wrong in a run, or nothing. For a run that ended in failure it is never empty. */
export function errorOf({ state, error, attempts, erased }: Schemas['RunView']): string {
  if (state === 'succeeded') return '';
  if (erased) return state in WITHOUT_ERROR ? 'Its error was erased.' : '';
  return error || attempts.at(-1)?.error || (WITHOUT_ERROR[state] ?? '');
}

/** Returns whether a job is delayed, or was cancelled while it was. */
export function isBeforeDue({ delayed, submitted_at, due_at, finished_at }: Schemas['RunView']): boolean {
  return !!delayed || (!!submitted_at && !!finished_at && Date.parse(finished_at) < Date.parse(due_at));
}

/** Returns the time by which the node sorts and filters a namespace's runs. */
export function listedAt({ finished_at, submitted_at, fired_at }: Schemas['RunView']): string {
  return finished_at ?? submitted_at ?? fired_at;
}

/** Returns how far a run has come, such as `40%`, if its worker has reported that and it has not succeeded. */
export function progressOf({ progress, state }: Schemas['RunView']): string | undefined {
  if (typeof progress !== 'number' || state === 'succeeded') return undefined;
  return PERCENT.format(progress);
}

/** Returns a run's state, with a delay, a pause and a function's wait as states of their own. */
export function stateOf(run: Schemas['RunView']): string {
  if (isParked(run)) return 'waiting';
  return run.delayed ? 'delayed' : run.paused ? 'paused' : run.state;
}
