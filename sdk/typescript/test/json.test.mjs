// The shortcut for plain data must give what JSON gives.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { throughJson } from '../dist/app/schema.js';
import { toJson } from '../dist/json.js';

test('a payload is copied as JSON would copy it', () => {
  for (const value of [
    { a: [-0, 1.5, null, false, '', 'Zoë "😀"'], b: undefined, 1: {} },
    [undefined, Array(2)],
    { at: new Date(0) },
    Object.assign([1], { toJSON: () => 2 }),
    JSON.parse('{"__proto__":{"a":1},"constructor":2}'),
  ]) {
    assert.equal(toJson(value), JSON.stringify(value));
    assert.deepEqual(throughJson(value), JSON.parse(JSON.stringify(value)));
    assert.notEqual(throughJson(value), value);
  }
});

test('what is not JSON is refused inside plain data', () => {
  const cycle = {};
  cycle.left = cycle.right = cycle;
  for (const item of [cycle, NaN, 1n, () => 1, new Map(), '\ud83d', { '\ud83d': 1 }]) {
    assert.throws(() => throughJson({ items: [item] }), TypeError);
  }
});
