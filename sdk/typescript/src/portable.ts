// The entry point `campanile/client`: everything but the worker and `App`. Loading it must not load a Node.js module.
/// <reference lib="es2022" preserve="true" />
export { Client, type JobOptions, type KeyOptions } from './client.js';
export type { TaskInput, TaskOptions } from './definition.js';
export { BatchError, CampanileError } from './errors.js';
export type * as Schemas from './generated/types.js';
export type { CallOptions } from './http/call.js';
export type { ClientOptions, Endpoints } from './http/settings.js';
export type { EraseOptions, Erasure, RunFilter } from './jobs/matching.js';
export type { WaitOptions } from './jobs/wait.js';
export * from './receiver.js';
export type { Duration, Instant } from './time.js';
