import type { Schemas } from '../api/client';

/** Returns a worker's state. The API calls a machine that has signed off `lost`. */
export function workerState({ state, machine }: Schemas['WorkerView']): string {
  return state === 'lost' && machine?.signed_off_at ? 'signed_off' : state;
}
