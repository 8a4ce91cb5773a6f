// The program of the lease thread. `scripts/build.mjs` replaces this module with one that has the bundled program as
// its text, so that the package needs no file at run time.

export const THREAD_SOURCE: string = `import(${JSON.stringify(new URL('./thread.js', import.meta.url))})`;
