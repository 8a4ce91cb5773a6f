// Edits of tasks that are not saved yet. They outlast the editor, a reload and a sign-in, but not the browser's tab,
// because they may hold secrets.

/** The version of a task that an edit started from. A task that does not exist has no `id` and no `version`. */
export type Base = { text: string; id?: string; version?: number };
/** The draft on the page for a new task has an empty `task`, and the name so far as `newName`. */
export type Draft = { ns: string; task: string; newName: string; text: string; base: Base };

/** Several clusters may share an origin, under different prefixes. */
const KEY = `campanile.drafts ${location.pathname}`;

class Drafts {
  all = $state.raw<Draft[]>([]);

  constructor() {
    try {
      this.all = JSON.parse(sessionStorage.getItem(KEY) ?? '[]') as Draft[];
    } catch {
      // A browser may forbid storage.
    }
    addEventListener('beforeunload', (event) => this.all.length && event.preventDefault());
  }

  get(ns: string, task: string): Draft | undefined {
    return this.all.find((draft) => draft.ns === ns && draft.task === task);
  }

  /** Stores a draft, or forgets it if it changes nothing. */
  put(draft: Draft): void {
    const old = this.get(draft.ns, draft.task);
    const others = this.all.filter((other) => other !== old);
    this.#store(draft.text === draft.base.text && !draft.newName ? others : [...others, draft]);
  }

  /** Returns whether no draft is left. */
  askToDiscard(): boolean {
    const names = this.all.map(({ task }) => task || 'a new task').join(', ');
    if (names && confirm(`Discard your unsaved changes to ${names}?`)) this.#store([]);
    return !this.all.length;
  }

  #store(all: Draft[]): void {
    this.all = all;
    try {
      sessionStorage.removeItem(KEY);
      sessionStorage.setItem(KEY, JSON.stringify(all));
    } catch {
      // Storage is forbidden or full. The browser still asks before a reload.
    }
  }
}

export const drafts = new Drafts();
