// Ends the process if an abandoned handler blocks the main thread, where nothing else can stop it or log it.
import { writeSync } from 'node:fs';

/** How many periods the main thread may stay silent. */
const MAX_PERIODS = 3;

/** `console` would write through the main thread. */
function print(message: string): void {
  writeSync(2, `campanile worker: ${message}\n`);
}

export class Watchdog {
  readonly #periodMs: number;
  readonly #holdsRuns: () => boolean;
  #timer: NodeJS.Timeout | undefined;

  /** While the worker holds runs, the process continues: one of their handlers may be the one that blocks. */
  constructor(periodMs: number, holdsRuns: () => boolean) {
    this.#periodMs = periodMs;
    this.#holdsRuns = holdsRuns;
  }

  /** Starts to wait for the main thread, which has been told to abandon the handler of this run. */
  start(run: string): void {
    let periods = 0;
    this.#timer ??= setInterval(() => {
      if (++periods === 1) print(`the handler of run ${run} has not stopped, and the event loop is blocked`);
      if (periods < MAX_PERIODS || this.#holdsRuns()) return;
      print(`ending the process, because the event loop is still blocked after run ${run}`);
      this.stop();
      process.kill(process.pid, 'SIGKILL');
    }, this.#periodMs);
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}
