// Keeps the application's preloaded modules out of the lease thread, which would load each of them again.

/** As Node.js splits `NODE_OPTIONS`: at spaces outside double quotes, in which a backslash escapes. */
const ARGUMENT = /(?:[^ "]|"(?:\\.|[^"\\])*")+/gs;
const PRELOAD = /^(?:-r|--require|--import|--loader|--experimental[-_]loader)(=|$)/;

/**
 * Calls `start` while `NODE_OPTIONS` has no preloads. Its other options also apply to the thread's connections. A thread
 * that is given an `env` instead refuses to start if that has an option of the whole process, such as `--title`.
 */
export function withoutPreloads<Started>(start: () => Started): Started {
  const options = process.env.NODE_OPTIONS;
  if (!options) return start();
  process.env.NODE_OPTIONS = removePreloads(options);
  try {
    return start();
  } finally {
    process.env.NODE_OPTIONS = options;
  }
}

export function removePreloads(options: string): string {
  const given: string[] = options.match(ARGUMENT) ?? [];
  const kept: string[] = [];
  for (let argument = given.shift(); argument !== undefined; argument = given.shift()) {
    const preload = PRELOAD.exec(argument.replaceAll('"', ''));
    if (!preload) kept.push(argument);
    else if (preload[1] !== '=') given.shift();
  }
  return kept.join(' ');
}
