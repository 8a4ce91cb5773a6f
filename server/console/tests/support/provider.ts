// A real OpenID Connect provider. Its address is another site than the nodes', as it is in production.
import { generateKeyPairSync } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';

import { expect } from '@playwright/test';
import Provider from 'oidc-provider';

import type { Cluster } from './cluster';

const SECRET = 'a secret:with+signs';
const SCOPE = 'openid groups';
const FORM = `<!doctype html><title>Provider</title><form><input name="user" aria-label="User"><button>Continue</button>
  <button name="deny" value="1">Deny</button></form>`;

export class IdentityProvider {
  url = '';
  /** The groups of each user. */
  groups: Record<string, string[]> = {};
  /** How long new ID tokens and codes last, in seconds. */
  lifetimes = { token: 0, code: 0 };
  isDown = false;
  /** Is awaited before the answer to each token request is sent. */
  beforeTokens?: () => Promise<unknown>;
  /** The grant types of the token requests that succeeded, and `revoked` for each revocation. */
  log: string[] = [];
  readonly #server = createServer();
  #provider?: Provider;

  reset(): void {
    this.groups = { ada: ['platform'], vic: ['support'], guest: ['other'] };
    this.lifetimes = { token: 3600, code: 60 };
    this.isDown = false;
    this.log = [];
  }

  /** Starts the provider, and configures it in the cluster as `corp`, with a secret, and as `public`, without. */
  async start(cluster: Cluster): Promise<void> {
    await once(this.#server.listen(0, '127.0.0.2'), 'listening');
    this.url = `http://127.0.0.2:${(this.#server.address() as AddressInfo).port}`;
    const consoles = [1, 2].map((id) => `${cluster.url(id)}/console/`);
    const client = { redirect_uris: consoles, grant_types: ['authorization_code', 'refresh_token'] };
    const provider = new Provider(this.url, {
      clients: [
        { ...client, client_id: 'corp', client_secret: SECRET },
        { ...client, client_id: 'public', token_endpoint_auth_method: 'none' },
      ],
      jwks: { keys: [generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey.export({ format: 'jwk' })] },
      claims: { openid: ['sub'], groups: ['groups'] },
      findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: this.groups[sub] }) }),
      features: { devInteractions: { enabled: false }, revocation: { enabled: true } },
      pkce: { required: () => true },
      issueRefreshToken: (_, { clientId }) => clientId === 'corp',
      rotateRefreshToken: true,
      ttl: { IdToken: () => this.lifetimes.token, AuthorizationCode: () => this.lifetimes.code },
      clockTolerance: 0,
    });
    this.#provider = provider;
    provider.on('grant.success', ({ oidc }) => this.log.push(String(oidc.params?.grant_type)));
    provider.on('grant.revoked', () => this.log.push('revoked'));
    provider.use(async (context, next) => {
      await next();
      if (context.path === '/token') await this.beforeTokens?.();
    });
    const handle = provider.callback();
    this.#server.on('request', (request, response) => {
      if (this.isDown) response.writeHead(502).end();
      else if (request.url === '/bye') response.end('Goodbye');
      else if (request.url?.startsWith('/interaction/')) void this.#interact(provider, request, response);
      else void handle(request, response);
    });
    await this.#configure(cluster, consoles);
  }

  async #interact(provider: Provider, request: IncomingMessage, response: ServerResponse): Promise<void> {
    const query = new URL(request.url ?? '', this.url).searchParams;
    const accountId = query.get('user');
    if (query.has('deny')) {
      return provider.interactionFinished(request, response, {
        error: 'access_denied',
        error_description: '<b>no</b>',
      });
    }
    if (!accountId) return void response.writeHead(200, { 'Content-Type': 'text/html' }).end(FORM);
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId, clientId: String(params.client_id) });
    grant.addOIDCScope(SCOPE);
    await provider.interactionFinished(request, response, {
      login: { accountId },
      consent: { grantId: await grant.save() },
    });
  }

  async #configure(cluster: Cluster, consoles: string[]): Promise<void> {
    const issuer = (name: string, setting: string): string => `
      [${name}]
      issuer = "${this.url}"
      audience = "${name}"
      keys = "${this.url}/jwks"
      grants = { platform = [{ role = "admin" }], support = [{ role = "viewer" }] }
      [${name}.sign_in]
      console_urls = ${JSON.stringify(consoles)}
      params = { scope = "${SCOPE}" }
      ${setting}`;
    writeFileSync(cluster.file('client.secret'), `${SECRET}\r\n`);
    const corp = issuer('corp', 'client_secret_file = "client.secret"');
    writeFileSync(cluster.file('issuers.toml'), corp + issuer('public', `sign_out_url = "${this.url}/bye"`));
    for (const id of cluster.ids) {
      const providers = async (): Promise<string> => (await fetch(`${cluster.url(id)}/v1/session:providers`)).text();
      await expect.poll(providers).toContain('public');
    }
  }

  async hasCode(code: string): Promise<boolean> {
    return !!(await this.#provider?.AuthorizationCode.find(code));
  }

  stop(): void {
    this.#server.close().closeAllConnections();
  }
}
