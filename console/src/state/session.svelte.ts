// The signed-in caller, and whether its node answers.
import { api, ApiError, call, nodeTime, type Schemas } from '../api/client';

class Session {
  caller = $state.raw<Schemas['Session']>();
  needsSignIn = $state(false);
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
      this.needsSignIn = true;
    } else if (['unreachable', 'shutting_down', 'no_leader'].includes(error.code)) {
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
    this.needsSignIn = false;
  }

  async signOut(): Promise<void> {
    await call(api.DELETE('/v1/session'));
    this.needsSignIn = true;
  }
}

export const session = new Session();
