// The entry point `campanile`.
export * from './portable.js';
export { PermanentError, Release, RetryLater, type Handler, type Job } from './worker/job.js';
export type { WorkerOptions } from './worker/options.js';
export { Worker } from './worker/worker.js';
