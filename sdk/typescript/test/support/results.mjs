// A reporter for `node --test` that prints each result as a line of JSON, for pytest.
import { inspect } from 'node:util';

export default async function* results(events) {
  for await (const { type, data } of events) {
    if (type !== 'test:pass' && type !== 'test:fail') continue;
    if (data.details.type === 'suite') continue;
    const error = type === 'test:fail' ? inspect(data.details.error) : data.skip ? 'skipped' : null;
    yield `${JSON.stringify([data.name, error])}\n`;
  }
}
