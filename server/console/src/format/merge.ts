// Combines two edits of one JSON value.
import { inOrder, isFields, toJson, valueAt } from './json';

/** Makes in `theirs` the changes that lead from `base` to `mine`. Where both have changed a value, `mine` wins. */
export function merge(base: unknown, mine: unknown, theirs: unknown): unknown {
  if (isSame(mine, base)) return theirs;
  if (isSame(theirs, base)) return mine;
  if (Array.isArray(mine) && Array.isArray(theirs)) return mergeLists([base ?? []].flat(), mine, theirs);
  if (!isFields(mine) || !isFields(theirs)) return mine;
  const merged = [...new Set([...Object.keys(theirs), ...Object.keys(mine)])].map(
    (key) => [key, merge(valueAt(base, [key]), valueAt(mine, [key]), valueAt(theirs, [key]))] as const,
  );
  return inOrder(merged.filter(([, field]) => field !== undefined));
}

function isSame(one: unknown, other: unknown): boolean {
  return toJson(one) === toJson(other) && (one === undefined) === (other === undefined);
}

/** An item's index in the base list, or the text of an item that was added. */
type Id = number | string;

function mergeLists(base: unknown[], mine: unknown[], theirs: unknown[]): unknown[] {
  const myItems = identify(mine, base);
  const theirItems = identify(theirs, base);
  const kept = [...myItems.keys()].filter((id) => typeof id === 'number');
  const isReordered = kept.some((id, index) => id < (kept[index - 1] ?? 0));
  const order = isReordered ? interleave(myItems, theirItems) : interleave(theirItems, myItems);
  return order
    .map((id) => merge(typeof id === 'number' ? base[id] : undefined, myItems.get(id), theirItems.get(id)))
    .filter((item) => item !== undefined);
}

/** Gives each item the index of the base item that it is most like, or else of the one whose place it has. */
function identify(items: unknown[], base: unknown[]): Map<Id, unknown> {
  const baseParts = base.map(partsOf);
  const pairs = items.map(partsOf).flatMap((parts, index) =>
    baseParts.flatMap((other, origin) => {
      const shared = [...parts].filter((part) => other.has(part)).length;
      const likeness = shared / Math.max(parts.size, other.size);
      return likeness || index === origin ? { index, origin, likeness, distance: Math.abs(index - origin) } : [];
    }),
  );
  pairs.sort((a, b) => b.likeness - a.likeness || a.distance - b.distance);

  const origins = new Map<number, number>();
  const taken = new Set<number>();
  for (const { index, origin } of pairs) {
    if (origins.has(index) || taken.has(origin)) continue;
    origins.set(index, origin);
    taken.add(origin);
  }

  const identified = new Map<Id, unknown>();
  for (const [index, item] of items.entries()) {
    let id: Id = origins.get(index) ?? toJson(item);
    // One edit may add equal items.
    while (identified.has(id)) id = `${id}+`;
    identified.set(id, item);
  }
  return identified;
}

function partsOf(item: unknown): Set<string> {
  const fields = isFields(item) ? Object.entries(item) : [];
  return new Set(fields.length ? fields.map((field) => toJson(field)) : [toJson(item)]);
}

/** Returns the ids of `first` in their order. Each id that only `second` has follows its predecessor there. */
function interleave(first: Map<Id, unknown>, second: Map<Id, unknown>): Id[] {
  const order = [...first.keys()];
  let position = 0;
  for (const id of second.keys()) {
    if (!first.has(id)) order.splice(position, 0, id);
    position = order.indexOf(id) + 1;
  }
  return order;
}
