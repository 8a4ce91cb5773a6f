import { api, call, collect, type Listed, type Schemas } from '../../api/client';

/** Reads the first steps of a namespace that wait for a signal. */
export function readApprovals(ns: string, count: number, task?: string): Promise<Listed<Schemas['ApprovalView']>> {
  return collect(count, (page) =>
    call(api.GET('/v1/namespaces/{ns}/approvals', { params: { path: { ns }, query: { task, ...page } } })),
  );
}
