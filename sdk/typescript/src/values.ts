// Inspects values of unknown type. `instanceof` is not enough: under Jest, Node's own objects are of another realm.

/** Returns the built-in kind of a value, such as `Map`, `Date` or `AsyncGenerator`. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice('[object '.length, -1);
}

export function isError(value: unknown): value is Error {
  return value instanceof Error || kindOf(value) === 'Error';
}

/** Returns the errors inside an `AggregateError`, or none. */
export function errorsIn(value: unknown): unknown[] {
  const isAggregate = value instanceof AggregateError || (isError(value) && value.name === 'AggregateError');
  const errors = isAggregate && (value as AggregateError).errors;
  return Array.isArray(errors) ? errors : [];
}
