import { api, call, type ApiError, type Schemas } from '../../api/client';

type Run = Schemas['RunView'];
type Id = string | null | undefined;

/** How many retries are read before a run, and how many after it. */
const REACH = 20;

async function follow(ns: string, from: Id, link: 'retry_of' | 'retried_as'): Promise<Run[]> {
  const runs: Run[] = [];
  for (let id = from; id && runs.length < REACH; id = runs.at(-1)?.[link]) {
    try {
      runs.push(await call(api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: { ns, id } } })));
    } catch (error) {
      // Retention has removed it.
      if ((error as ApiError).code === 'run_not_found') break;
      throw error;
    }
  }
  return runs;
}

/** Reads the runs before and after one in its chain, oldest first. If the outermost names another, some are missing. */
export async function readRetries(ns: string, retryOf: Id, retriedAs: Id): Promise<{ earlier: Run[]; later: Run[] }> {
  const [earlier, later] = await Promise.all([follow(ns, retryOf, 'retry_of'), follow(ns, retriedAs, 'retried_as')]);
  return { earlier: earlier.reverse(), later };
}
