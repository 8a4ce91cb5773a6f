// Interferes with the next write whose path ends with `path`, such as `/pause`. Later writes reach the node as usual.
import type { Page, Request, Route } from '@playwright/test';

/** The reason that `refuseNext` gives. */
export const REFUSAL = 'the node refuses this';

async function interceptNext(page: Page, path: string, handle: (route: Route) => Promise<void>): Promise<void> {
  let isUsed = false;
  await page.route(
    (url) => decodeURIComponent(url.pathname).endsWith(path),
    (route) => {
      if (isUsed || route.request().method() === 'GET') return route.fallback();
      isUsed = true;
      return handle(route);
    },
  );
}

/** Refuses the write in the node's place. */
export function refuseNext(page: Page, path: string): Promise<void> {
  const json = { status: 403, code: 'forbidden', detail: REFUSAL, retryable: false };
  return interceptNext(page, path, (route) => route.fulfill({ status: 403, json }));
}

/** The node carries the write out, and the browser gets no answer. */
export function loseNext(page: Page, path: string): Promise<void> {
  return interceptNext(page, path, async (route) => {
    await route.fetch();
    await route.abort('connectionreset');
  });
}

/** The node carries the write out, and the browser gets the answer once the returned function has been called. */
export async function delayNext(page: Page, path: string): Promise<() => void> {
  const { promise, resolve } = Promise.withResolvers<undefined>();
  await interceptNext(page, path, async (route) => {
    const response = await route.fetch();
    await promise;
    await route.fulfill({ response });
  });
  return () => resolve(undefined);
}

/** Returns a list that grows by each write to the path. */
export function recordWrites(page: Page, path: string): Request[] {
  const writes: Request[] = [];
  page.on('request', (request) => {
    if (request.method() !== 'GET' && new URL(request.url()).pathname.endsWith(path)) writes.push(request);
  });
  return writes;
}
