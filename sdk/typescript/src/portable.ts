// The entry point `campanile/client`: everything but the worker. Loading it must not load a Node.js module.
export { Client, type TaskOptions } from './client.js';
export { CampanileError } from './errors.js';
export type * as Schemas from './generated/types.js';
export type { CallOptions } from './http/call.js';
export type { ClientOptions, Endpoints } from './http/settings.js';
export * from './receiver.js';
