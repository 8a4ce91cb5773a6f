import { nodeTime } from '../api/client';

/** The current time in milliseconds, updated every second. */
export const clock = $state({ now: nodeTime() });

setInterval(() => (clock.now = nodeTime()), 1000);
