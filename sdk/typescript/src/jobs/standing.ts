// Warns of a job that added no run, if the run that stands for it has ended without success.
import { warn } from '../errors.js';
import type { Triggered } from '../generated/types.js';

const UNSUCCESSFUL = ['failed', 'timed_out', 'cancelled', 'missed'];

/** Only the client's own resend repeats a random key, and that is no surprise to the caller. */
export function willNotRun({ repeated, deduplicated, state }: Triggered, hasCallersKey: boolean): boolean {
  return Boolean(deduplicated || (repeated && hasCallersKey)) && UNSUCCESSFUL.includes(state ?? '');
}

/** Warns once for all the `jobs` of a call that will not run. */
export function warnOfNoRun(task: string, jobs: Triggered[]): void {
  const [first] = jobs;
  if (!first) return;
  const subject = jobs.length === 1 ? 'a job' : `${jobs.length} jobs`;
  const key = `${jobs.length === 1 ? 'its' : "the first one's"} ${first.deduplicated ? 'dedup' : 'idempotency'} key`;
  warn(
    `nothing new will run for ${subject} of task "${task}": ${key} belongs to run ${first.run}, ` +
      `which has ended as ${first.state}. Retry that run, or use another key`,
  );
}
