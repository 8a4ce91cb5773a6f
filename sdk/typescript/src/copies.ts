// Lets the copies of this package in one process work together, such as its ES module and its CommonJS build.

/** Returns the value that all copies know by this name. The first one to ask creates it. */
export function sharedValue<Value>(name: string, create: () => Value): Value {
  return ((globalThis as Record<symbol, Value>)[Symbol.for(`campanile.${name}`)] ??= create());
}

/** Makes `instanceof` accept the instances of this class in any copy. Subclasses keep the usual meaning. */
export function shareClass(type: abstract new (...args: never[]) => object, name: string): void {
  const mark = Symbol.for(`campanile.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown) {
      return this === type ? mark in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}
