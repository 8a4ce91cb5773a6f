// Supplies the bearer token, and gets a new one after a node has rejected it. No error may quote a token.
import { CampanileError, describe } from '../errors.js';
import type { Settings, TokenFunction } from './settings.js';

export class TokenCache {
  readonly #source: TokenFunction;
  #current: Promise<string> | undefined;
  /** The value of `get`'s promise, once it has one. */
  known: string | undefined;

  constructor({ token = '', tokenFile }: Settings) {
    if (tokenFile !== undefined) {
      this.#source = async () => (await import('node:fs/promises')).readFile(tokenFile, 'utf8');
    } else {
      this.#source = typeof token === 'function' ? token : () => token;
    }
  }

  /** Returns the token, which is empty if there is none. Concurrent calls share one read of the source. */
  get(): Promise<string> {
    if (this.#current) return this.#current;
    const current: Promise<string> = this.#read().then((token) => {
      if (this.#current === current) this.known = token;
      return token;
    });
    return (this.#current = current);
  }

  /** Forgets a result of `get`, unless another call has already replaced it. */
  forget(token: Promise<string>): void {
    if (this.#current === token) this.#current = this.known = undefined;
  }

  async #read(): Promise<string> {
    try {
      const token = await this.#source();
      if (typeof token !== 'string') throw new TypeError('it is not a string');
      if (!/^[!-~]*$/.test(token.trim())) throw new TypeError('it contains invalid characters');
      return token.trim();
    } catch (cause) {
      throw new CampanileError('token_unavailable', `cannot get the token: ${describe(cause)}`, { cause });
    }
  }
}
