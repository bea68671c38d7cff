// An identity provider on loopback that believes any name. The controller's tests use a real one, but no browser.
import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";

export const CLIENT_ID = "berth";

const FORM = `<form method="post"><input name="user" aria-label="User">
  <button>Allow</button><button name="deny">Deny</button></form>`;

export interface Provider {
  issuer: string;
  stop(): void;
}

const encode = (value: object) => Buffer.from(JSON.stringify(value)).toString("base64url");

export async function startProvider(): Promise<Provider> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const issuer = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const key = { alg: "RS256", kid: "only" };
  const grants = new Map<string | null, { user: string | null; asked: URLSearchParams }>();

  const redirectAfterForm = (asked: URLSearchParams, form: URLSearchParams) => {
    const code = randomUUID();
    grants.set(code, { user: form.get("user"), asked });
    const result = form.has("deny") ? "error=access_denied" : `code=${code}`;
    return `${asked.get("redirect_uri")}?${result}&state=${asked.get("state")}`;
  };
  const redeem = (form: URLSearchParams) => {
    const grant = grants.get(form.get("code"));
    grants.delete(form.get("code"));
    const verifier = form.get("code_verifier") ?? "";
    const challenge = createHash("sha256").update(verifier).digest("base64url");
    if (grant?.asked.get("code_challenge") !== challenge) return { error: "invalid_grant" };
    const now = Math.floor(Date.now() / 1000);
    const user = { sub: grant.user, preferred_username: grant.user, nonce: grant.asked.get("nonce") };
    // Unless it is asked for a new login, it answers from a session of an hour ago.
    const isFresh = grant.asked.get("prompt") === "login" && grant.asked.get("max_age") === "0";
    const times = { iat: now, exp: now + 600, auth_time: isFresh ? now : now - 3600 };
    const signed = `${encode(key)}.${encode({ iss: issuer, aud: CLIENT_ID, ...times, ...user })}`;
    return { id_token: `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}` };
  };
  const documents: Record<string, object> = {
    "/.well-known/openid-configuration": {
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      jwks_uri: `${issuer}/keys`,
    },
    "/keys": { keys: [{ ...publicKey.export({ format: "jwk" }), ...key }] },
  };

  server.on("request", async (request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? "", issuer);
    const form = new URLSearchParams(await text(request));
    if (pathname !== "/authorize") {
      const answer = documents[pathname] ?? redeem(form);
      response.writeHead("error" in answer ? 400 : 200, { "content-type": "application/json" });
      response.end(JSON.stringify(answer));
    } else if (request.method === "POST") {
      response.writeHead(303, { location: redirectAfterForm(searchParams, form) }).end();
    } else {
      response.writeHead(200, { "content-type": "text/html" }).end(FORM);
    }
  });
  return { issuer, stop: () => server.close().closeAllConnections() };
}
