// The error that a durable function sees when one of its steps has failed.
import { shareClass } from '../copies.js';
import { PermanentError } from '../worker/job.js';
import { labelOf } from './steps.js';

/** A step has failed for good. If the function goes on, that failure is final. Otherwise it fails the run. */
export class StepFailed extends PermanentError {
  static {
    shareClass(this, 'StepFailed');
  }
  override name = 'StepFailed';
  readonly step: string;
  readonly why: string;

  constructor(step: string, why: string) {
    super(`${labelOf(step)} failed: ${why}`);
    this.step = step;
    this.why = why;
  }
}

/** No signal has come in time. Any other `StepFailed` of a wait is a rejection. */
export class WaitTimedOut extends StepFailed {
  static {
    shareClass(this, 'WaitTimedOut');
  }
}
