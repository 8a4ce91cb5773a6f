// A test's own namespace, filled through the API. The test itself plays the worker.
import { randomUUID } from 'node:crypto';

import { expect } from '@playwright/test';

import type { Cluster, Schemas } from './cluster';

export const QUEUE = { queue: { name: 'jobs' } };
export const NO_RETRY = { max_attempts: 1 };

export class Namespace {
  constructor(
    readonly cluster: Cluster,
    readonly name: string,
  ) {}

  send<T = unknown>(method: string, path: string, body?: unknown): Promise<T> {
    return this.cluster.send(method, `namespaces/${this.name}/${path}`, body);
  }

  async put(name: string, definition: object = {}): Promise<void> {
    await this.send('PUT', `tasks/${encodeURIComponent(name)}`, { target: QUEUE, retry: NO_RETRY, ...definition });
  }

  async putWorkflow(name: string, steps: object): Promise<void> {
    await this.send('PUT', `tasks/${name}`, { target: { workflow: { defaults: { retry: NO_RETRY }, steps } } });
  }

  task(name: string): Promise<Schemas['TaskView']> {
    return this.send('GET', `tasks/${encodeURIComponent(name)}`);
  }

  run(id: string): Promise<Schemas['RunView']> {
    return this.send('GET', `runs/${id}`);
  }

  async trigger(name: string): Promise<string> {
    return (await this.send<Schemas['Triggered']>('POST', `tasks/${encodeURIComponent(name)}/trigger`)).run;
  }

  /** Sends an event, with a new id unless `more` has one. */
  async emit(type: string, data?: unknown, more: object = {}): Promise<void> {
    await this.send('POST', 'cloudevents', {
      specversion: '1.0',
      type,
      source: '/shop',
      id: randomUUID(),
      data,
      ...more,
    });
  }

  /** Claims the next run of the queue, and ends it. */
  async work(outcome: Partial<Schemas['CompleteRun']> = {}, worker = 'worker-1'): Promise<string> {
    const { runs } = await this.send<Schemas['Claimed']>('POST', 'claims', {
      worker,
      queues: ['jobs'],
      max: 1,
      wait: '30s',
    });
    expect(runs).toHaveLength(1);
    await this.send('POST', 'completions', {
      worker,
      runs: runs.map(({ run, token }) => ({ run, token, result: 'succeed', ...outcome })),
    });
    return runs[0]?.run ?? '';
  }

  /** Triggers a task, and fails its run. */
  async fail(name: string, error: string): Promise<string> {
    await this.trigger(name);
    return this.work({ result: 'fail', error });
  }
}
