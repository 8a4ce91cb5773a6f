// A real OpenID Connect provider on loopback, in its default settings, with its own login pages.
// Usage: node sign-on.mjs PORT CONSOLE_URL STATE_FILE
//
// The test writes the file: `people` has each person's claims, and `answers` a status and a body that replace those of a
// path. `settings` makes the provider act like another, and is read only at the start.
import { readFileSync } from "node:fs";
import process from "node:process";

import Provider from "oidc-provider";

const [port, consoleUrl, stateFile] = process.argv.slice(2);
const state = () => JSON.parse(readFileSync(stateFile, "utf8"));
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    {
      client_id: "campanile",
      // The refresh tokens of a public client are good for one use.
      token_endpoint_auth_method: "none",
      grant_types: ["authorization_code", "refresh_token"],
      redirect_uris: [consoleUrl],
    },
  ],
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...state().people[sub] }) }),
  ...state().settings,
});
provider.use(async (context, next) => {
  const answer = state().answers[context.path];
  if (answer) [context.status, context.body] = answer;
  else await next();
});
provider.listen(Number(port), "127.0.0.1");
