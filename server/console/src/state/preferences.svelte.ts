// Choices that the browser remembers.

class Preference<T extends string> {
  #value: T;

  constructor(
    private readonly key: string,
    readonly choices: readonly [T, ...T[]],
  ) {
    this.#value = $state(choices.find((choice) => choice === storage()?.getItem(key)) ?? choices[0]);
  }

  get value(): T {
    return this.#value;
  }

  set value(value: T) {
    this.#value = value;
    storage()?.setItem(this.key, value);
  }
}

/** A browser may forbid storage. */
function storage(): Storage | undefined {
  try {
    return localStorage;
  } catch {
    return undefined;
  }
}

export const timeFormat = new Preference('campanile.times', ['relative', 'local', 'utc']);
export const theme = new Preference('campanile.theme', ['system', 'light', 'dark']);
