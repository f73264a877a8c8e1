// An OpenID Connect provider for the tests: `node provider.js MODULES PORT CONSOLE_URL`. Each start has a new key.
//
// Any password logs a person in. A line of JSON on standard input makes it print a token: `claims` replaces the usual
// ones, and `key` is "own", "foreign", "public" (its public key as a shared secret) or "none".
const crypto = require("node:crypto");
const path = require("node:path");
const readline = require("node:readline");

const [modules, port, consoleUrl] = process.argv.slice(2);
const issuer = `http://localhost:${port}`;
const AUDIENCE = "urn:gateway";
const GROUPS = { nora: ["staff", "helpdesk-north"], ada: ["operations"], "<img src=x>": ["operations"] };
const [own, foreign] = [0, 1].map(() => crypto.generateKeyPairSync("rsa", { modulusLength: 2048 }));
const kid = crypto.randomUUID();

function makeToken({ claims, key = "own" }) {
  const now = Math.floor(Date.now() / 1000);
  const usual = { iss: issuer, aud: AUDIENCE, sub: "id-ada", preferred_username: "ada", groups: GROUPS.ada, iat: now, exp: now + 600 };
  const header = { alg: { none: "none", public: "HS256" }[key] ?? "RS256", typ: "at+jwt", kid };
  const text = [header, { ...usual, ...claims }].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  const sign = {
    own: () => crypto.sign("sha256", Buffer.from(text), own.privateKey),
    foreign: () => crypto.sign("sha256", Buffer.from(text), foreign.privateKey),
    public: () => crypto.createHmac("sha256", own.publicKey.export({ type: "spki", format: "pem" })).update(text).digest(),
    none: () => Buffer.alloc(0),
  }[key];
  return `${text}.${sign().toString("base64url")}`;
}

// Grants every scope, so that there is no page for consent.
async function loadExistingGrant({ oidc }) {
  const grant = new oidc.provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
  grant.addOIDCScope("openid profile");
  await grant.save();
  return grant;
}

async function main() {
  const { default: Provider } = await import(path.join(modules, "oidc-provider/lib/index.js"));
  const provider = new Provider(issuer, {
    clients: [
      { client_id: "console", client_secret: "s3cret+&%", redirect_uris: [`${consoleUrl}sso-return`], post_logout_redirect_uris: [`${consoleUrl}login`] },
      { client_id: "robot", client_secret: "robot", grant_types: ["client_credentials"], response_types: [] },
    ],
    jwks: { keys: [{ ...own.privateKey.export({ format: "jwk" }), kid }] },
    cookies: { keys: [kid] },
    pkce: { required: () => true },
    claims: { profile: ["preferred_username", "groups"] },
    findAccount: (_, name) => ({ accountId: name, claims: () => ({ sub: name, preferred_username: name, groups: GROUPS[name] ?? ["staff"] }) }),
    loadExistingGrant,
    extraTokenClaims: () => ({ groups: GROUPS.nora }),
    features: {
      clientCredentials: { enabled: true },
      resourceIndicators: { getResourceServerInfo: (_, audience) => ({ audience, scope: "", accessTokenFormat: "jwt" }) },
    },
  });
  provider.listen(Number(port), "127.0.0.1", () => console.log("ready"));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    console.log(makeToken(JSON.parse(line)));
  }
}

// The library's notices would mix with the tokens.
console.info = console.error;
main();
