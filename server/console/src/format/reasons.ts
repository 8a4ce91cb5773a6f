import type { Schemas } from '../api/client';

/** Why an occurrence or an event has started no run. */
export const REASONS: Record<Schemas['Reason'], string> = {
  overlap: 'An earlier run had not ended.',
  buffer_full: 'Too many runs were already waiting for an earlier one.',
  beyond_window: 'The time was missed by more than the catch-up window.',
  policy_skip: 'The time was missed, and the catch-up policy is skip.',
  coalesced: 'The time was missed, and the catch-up policy runs only the latest.',
  paused: 'The task was paused.',
  deduplicated: 'A run with the same dedup key had fired recently.',
  not_started: 'No worker or limit let the run start in time.',
  replaced: 'A later run with the same dedup key replaced it.',
  calendar: 'A calendar excludes the time.',
  debounced: 'A later event with the same debounce key replaced it.',
  withdrawn: 'A later event withdrew it.',
  filter_error: 'An expression of a trigger raised an error.',
  chain_too_deep: "The cluster's own events had started too many runs in a row.",
  rejected: 'A quota was full, or the data lacks a value for one of the keys of the task.',
};
