// How the generated code says where a request has instants and durations.

/**
 * Where a value has times. A string is `instant`, `duration`, `time` (either of them) or a name in `TIME_FIELDS`. An
 * object lists fields, with `*` for every field. The shape of a list is that of its items.
 */
export type TimeShape = string | { [field: string]: TimeShape };
