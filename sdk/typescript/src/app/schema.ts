// The types of payloads and results, and their validation with any library that implements Standard Schema.
import { copyPlain, toJson } from '../json.js';

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}
type Validated<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** The part of version 1 of Standard Schema that the SDK uses. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export type InputOf<Schema> = Schema extends StandardSchema
  ? NonNullable<Schema['~standard']['types']>['input']
  : unknown;
export type OutputOf<Schema extends StandardSchema> = NonNullable<Schema['~standard']['types']>['output'];

/** What a value is after its way through JSON: a `Date` has become a string. */
export type Decoded<Value> = Value extends string | number | boolean
  ? Value
  : Value extends { toJSON(): infer Json }
    ? Json
    : Value extends (infer Item)[]
      ? Item[] extends Value
        ? Decoded<Item>[]
        : { [Key in keyof Value]: Decoded<Value[Key]> }
      : Value extends object
        ? { [Key in keyof Value]: Decoded<Value[Key]> }
        : Value;

/** The output of a run whose handler returned this. No value becomes `null`. */
export type Output<Returned> = unknown extends Returned
  ? Returned
  : undefined extends Returned
    ? Decoded<Exclude<Returned, void>> | null
    : Decoded<Returned>;

/** Returns a payload as its handler will get it, and throws if it is not JSON. */
export function throughJson(payload: unknown): unknown {
  return copyPlain(payload) ?? JSON.parse(toJson(payload ?? null));
}

/** Returns what the schema makes of a JSON value. If that is invalid, throws the error that `refuse` makes. */
export async function parse(
  schema: StandardSchema | undefined,
  value: unknown,
  subject: string,
  refuse: (message: string) => Error = TypeError,
): Promise<unknown> {
  if (!schema) return value;
  let result = await schema['~standard'].validate(value);
  // The cluster does not tell `null` from no value.
  if (result.issues && value === null) result = await schema['~standard'].validate(undefined);
  if (!result.issues) return result.value;
  const issues = Array.from(result.issues, ({ path = [], message }) => {
    const keys = Array.from(path, (part) => String(typeof part === 'object' ? part.key : part));
    return keys.length > 0 ? `${keys.join('.')}: ${message}` : message;
  });
  throw refuse(`${subject} is invalid: ${issues.join('; ')}`);
}
