/** Divides a span of time into equal buckets of whole minutes, for a chart. */
export class Buckets {
  readonly size: number;
  /** The start of each bucket. */
  readonly times: number[];

  constructor(from: number, span: number, count: number) {
    this.size = Math.ceil(span / count / 60_000) * 60_000;
    const first = from - (from % this.size);
    this.times = Array.from({ length: span / this.size + 1 }, (_, index) => first + index * this.size);
  }

  /** Combines the values of the minutes in each bucket, by default into their sum. An empty bucket is null. */
  fill<T extends { minute: string }>(
    minutes: T[],
    value: (minute: T) => number,
    combine = (a: number, b: number) => a + b,
  ): (number | null)[] {
    const values: (number | null)[] = this.times.map(() => null);
    for (const minute of minutes) {
      const index = Math.floor((Date.parse(minute.minute) - (this.times[0] ?? 0)) / this.size);
      if (index in values) values[index] = combine(values[index] ?? 0, value(minute));
    }
    return values;
  }
}
