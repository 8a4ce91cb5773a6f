// A real OAuth2 provider on loopback. Usage: node provider.mjs PORT SECRET
import process from "node:process";

import Provider from "oidc-provider";

const [port, secret] = process.argv.slice(2);
const client = (id, method) => ({
  client_id: id,
  client_secret: secret,
  token_endpoint_auth_method: method,
  grant_types: ["client_credentials"],
  redirect_uris: [],
  response_types: [],
});
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [client("basic", "client_secret_basic"), client("post", "client_secret_post")],
  scopes: ["orders:write"],
  features: {
    clientCredentials: { enabled: true },
    introspection: { enabled: true, allowedPolicy: () => true },
    revocation: { enabled: true },
  },
});
provider.listen(Number(port), "127.0.0.1");
