// Runs an action inside middleware. Middleware must never turn a failed, skipped or unfinished action into a success.

/**
 * It calls `next` once, which gives the result or throws the error of what it surrounds. What it returns is ignored.
 *
 * The outcome is always that of `next`, unless the middleware throws. An error that it swallows still counts.
 */
export type Middleware<Context, Result> = (context: Context, next: () => Promise<Result>) => unknown;

/** The first of `chain` is outermost. */
export async function runThrough<Context, Result>(
  chain: readonly Middleware<Context, Result>[],
  context: Context,
  action: () => Promise<Result>,
): Promise<Result> {
  const [middleware, ...inner] = chain;
  if (!middleware) return action();
  const subject = middleware.name ? `the middleware ${middleware.name}` : 'a middleware';
  let result: Promise<Result> | undefined;
  let settled: Promise<unknown> | undefined;
  let hasEnded = false;
  const next = (): Promise<Result> => {
    const isAllowed = !result && !hasEnded;
    const promise = isAllowed
      ? runThrough(inner, context, action)
      : Promise.reject(new Error(`${subject} called next() twice, or after it had ended`));
    // The middleware may not wait for it, and an unhandled rejection would end the process.
    const handled = promise.catch(() => undefined);
    settled ??= handled;
    result ??= promise;
    return promise;
  };
  try {
    await middleware(context, next);
  } finally {
    hasEnded = true;
    await settled;
  }
  if (!result) throw new Error(`${subject} ended without calling next()`);
  return result;
}
