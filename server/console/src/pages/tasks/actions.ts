// What can be done to a task, alone or with all others that match a filter.
import { api, call, type NamePath, type Schemas } from '../../api/client';

export type TaskAction = {
  verb: string;
  past: string;
  consequence: string;
  requires: Schemas['Right'];
  danger?: boolean;
  /** The state of the tasks that it changes, if not all. */
  state?: Schemas['TaskStatus'];
  send: (params: { path: NamePath }) => Promise<unknown>;
};

export const TRIGGER: TaskAction = {
  verb: 'Trigger',
  past: 'Triggered',
  consequence: 'Each task gets one run now, even if it is paused.',
  requires: 'run',
  send: (params) => call(api.POST('/v1/namespaces/{ns}/tasks/{name}/trigger', { params })),
};

export const PAUSE: TaskAction = {
  verb: 'Pause',
  past: 'Paused',
  consequence: 'Occurrences are skipped until a task is resumed. Runs that have fired go on.',
  requires: 'write',
  state: 'active',
  send: (params) => call(api.POST('/v1/namespaces/{ns}/tasks/{name}/pause', { params })),
};

export const RESUME: TaskAction = {
  verb: 'Resume',
  past: 'Resumed',
  consequence: 'Each task continues with its next occurrence.',
  requires: 'write',
  state: 'paused',
  send: (params) => call(api.POST('/v1/namespaces/{ns}/tasks/{name}/resume', { params })),
};

export const DELETE: TaskAction = {
  verb: 'Delete',
  past: 'Deleted',
  consequence:
    'A deleted task loses its history and never fires again. Runs that have fired go on. This cannot be undone.',
  requires: 'write',
  danger: true,
  send: (params) => call(api.DELETE('/v1/namespaces/{ns}/tasks/{name}', { params })),
};
