// The entry point `campanile`.
export * from './portable.js';
export { App, type AppOptions, type AppTaskOptions } from './app/app.js';
export { RunFailedError, type Run } from './app/run.js';
export type { ScheduleOptions, TaskSchedule } from './app/schedules.js';
export type { StandardSchema } from './app/schema.js';
export type { SyncOptions } from './app/sync.js';
export type { EnqueueCall, EnqueueManyOptions, EnqueueMiddleware, Task, TransactionOptions } from './app/task.js';
export { callHandler } from './app/testing.js';
export { StepFailed, WaitTimedOut } from './functions/step-failed.js';
export type { DurableOptions, Step, Steps, StepWaitOptions } from './functions/steps.js';
export { Client } from './node-client.js';
export { OUTBOX_TABLE, type OutboxPool, type Transaction } from './outbox/table.js';
export {
  DeadRunError,
  PermanentError,
  Release,
  RetryLater,
  Throttled,
  type Handler,
  type Job,
  type JobHandler,
  type JobMiddleware,
  type RunningJob,
} from './worker/job.js';
export { captureConsole, jobLogStream } from './worker/loggers.js';
export type { WorkerOptions } from './worker/options.js';
export { Worker } from './worker/worker.js';
