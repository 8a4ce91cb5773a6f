// The signed-in caller, and whether its node answers.
import { api, API_ROOT, ApiError, call, nodeTime, renewSession, withSessionLock, type Schemas } from '../api/client';
import { route } from './route.svelte';

/** A node accepts a provider's token for this long after it has expired. */
const LEEWAY_MS = 60_000;
const RETURN_URL_BYTES = 1024;

class Session {
  caller = $state.raw<Schemas['Session']>();
  needsSignIn = $state(false);
  /** Why the last sign-in has failed, or the session has ended. */
  signInError = $state('');
  /** Is set by a sign-in, until the shell has opened a namespace for it. */
  isNew = false;
  /** The expiry for which a renewal was last asked. */
  #renewedFor?: string;
  /** Why the node does not answer, while it does not. */
  outage = $state.raw<{ error: ApiError; since: number }>();

  /** Returns whether the caller has a permission in the current namespace. */
  may(permission: Schemas['Right']): boolean {
    return this.caller?.permissions.includes(permission) ?? false;
  }

  /** Notes what the result of a request says about the session and the node. */
  observe(error?: unknown): void {
    if (!(error instanceof ApiError)) {
      this.outage = undefined;
    } else if (error.code === 'unauthenticated') {
      if (this.caller && !this.needsSignIn) this.signInError = `Your session has ended: ${error.message}`;
      this.needsSignIn = true;
    } else if (['unreachable', 'shutting_down', 'no_leader', 'not_renewed'].includes(error.code)) {
      this.outage = { error, since: this.outage?.since ?? nodeTime() };
    }
  }

  async signIn(token: string): Promise<void> {
    if (!/^[!-~]+$/.test(token)) throw new Error('This is not a token: it has spaces or characters outside ASCII.');
    await call(api.POST('/v1/session', { headers: { Authorization: `Bearer ${token}` } }));
    await call(api.GET('/v1/session')).catch((error: ApiError) => {
      throw error.retryable ? error : new Error('The token is valid, but the browser did not keep the cookie.');
    });
    this.caller = undefined;
    this.outage = undefined;
    this.needsSignIn = false;
    this.signInError = '';
    this.isNew = true;
  }

  /** Renews a token in its last minute, so that the node need not refuse a request, and audit that. */
  renewIfDue(): void {
    const expiry = this.caller?.expires_at;
    if (!expiry || expiry === this.#renewedFor || Date.parse(expiry) - nodeTime() > LEEWAY_MS) return;
    this.#renewedFor = expiry;
    renewSession().catch(() => undefined);
  }

  /** Sends the browser to an identity provider, which sends it back to the current page. */
  async startSignIn(provider: string): Promise<void> {
    const home = `${API_ROOT}/console/`;
    const return_to = (home + location.hash).length <= RETURN_URL_BYTES ? home + location.hash : home;
    location.assign((await call(api.POST('/v1/session:start', { body: { provider, return_to } }))).url);
  }

  /** Ends a sign-in, if a provider has just sent the browser back. */
  async finishSignIn(): Promise<void> {
    const { state, code, iss, error, error_description } = Object.fromEntries(new URLSearchParams(location.search));
    if (!code && !error) return;
    // The code stays out of the browser's history.
    history.replaceState(null, '', location.pathname);
    try {
      const body = { state: state ?? '', code, iss, error, error_description };
      const { url } = await withSessionLock(() => call(api.POST('/v1/session:finish', { body })));
      route.replace(new URL(url).hash || '#/');
      this.isNew = true;
    } catch (thrown) {
      this.needsSignIn = true;
      this.signInError = (thrown as Error).message;
    }
  }

  async signOut(): Promise<void> {
    const name = this.caller?.name;
    await withSessionLock(() => call(api.DELETE('/v1/session')));
    this.needsSignIn = true;
    this.signInError = '';
    const { items } = await call(api.GET('/v1/session:providers'));
    const url = items.find(({ caller_prefix }) => name?.startsWith(caller_prefix))?.sign_out_url;
    if (url) location.assign(url);
  }
}

export const session = new Session();
