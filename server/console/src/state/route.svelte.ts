// The view that the URL names: `#/NAMESPACE/PAGE/…?QUERY`. Everything that selects what a page shows is kept here.

type Query = Record<string, string | number | undefined>;

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function format(segments: string[], query: Query): string {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const search = pairs.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join('&');
  return `#/${segments.map(encodeURIComponent).join('/')}${search && `?${search}`}`;
}

class Route {
  #hash = $state(location.hash);
  /** The part before the query. A page is created anew when it changes. */
  readonly path = $derived(this.#hash.split('?')[0] ?? '');
  readonly #segments = $derived(this.path.split('/').slice(1).filter(Boolean).map(decode));
  readonly #query = $derived(Object.fromEntries(new URLSearchParams(this.#hash.slice(this.path.length))));

  /** Empty until the shell has chosen a namespace. */
  readonly ns = $derived(this.#segments[0] ?? '');
  /** The segments after the namespace, such as `['tasks', 'report']`. */
  readonly page = $derived(this.#segments.slice(1));

  constructor() {
    addEventListener('hashchange', () => (this.#hash = location.hash));
  }

  /** Returns a query parameter. */
  get(name: string, fallback = ''): string {
    return this.#query[name] || fallback;
  }

  /** Changes query parameters, without a new entry in the browser's history. */
  set(query: Query): void {
    // A link may have been followed a moment ago, whose `hashchange` is still to come.
    const path = this.path;
    this.#hash = location.hash;
    if (this.path === path) this.replace(this.with(query));
  }

  /** Returns a link to this page with some query parameters changed. */
  with(query: Query): string {
    return format(this.#segments, { ...this.#query, ...query });
  }

  /** Returns a link to a page of the current namespace. */
  to(page: string[], query: Query = {}, ns = this.ns): string {
    return format([ns, ...page], query);
  }

  go(link: string): void {
    location.hash = link;
  }

  replace(link: string): void {
    history.replaceState(null, '', link);
    this.#hash = location.hash;
  }
}

export const route = new Route();
