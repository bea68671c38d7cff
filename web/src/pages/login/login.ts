// The three ways into a session, and the way out.
import type { MessageInitShape } from "@bufbuild/protobuf";
import { navigate } from "wouter/use-browser-location";

import { ApiError, call } from "@/api";
import { sessionWasEnded, token } from "@/api/connection";
import { randomHex } from "@/api/retry";
import { LoginService, type OpenSessionRequestSchema, SessionService } from "@/gen/berth/v1/session_pb";
import { toast } from "@/ui";

type Proof = MessageInitShape<typeof OpenSessionRequestSchema>["proof"];

const SECRET_DIGITS = 40;
const CALLBACK = "/login/callback";
const SAVED_SECRET = "berth.sign-on.secret";
const SAVED_PAGE = "berth.sign-on.page";

/** The login is shown in place of the page that was asked for, which follows it. */
function wantedPage(): string {
  return location.pathname.startsWith("/login") ? "/" : location.pathname + location.search;
}

async function openSession(proof: Proof, secret = randomHex(SECRET_DIGITS), page = wantedPage()): Promise<void> {
  const answer = await call(LoginService.method.openSession, { secret, proof }, { token: "" });
  sessionWasEnded.set(false);
  token.set(answer.token);
  // A path that begins with two slashes would name another origin.
  navigate(page.replace(/^\/+/, "/"), { replace: true });
}

export function logInWithToken(apiToken: string): Promise<void> {
  return openSession({ case: "apiToken", value: apiToken.trim() });
}

export async function startSingleSignOn(): Promise<void> {
  const secret = randomHex(SECRET_DIGITS);
  const redirectUri = location.origin + CALLBACK;
  const { url } = await call(LoginService.method.startSingleSignOn, { secret, redirectUri }, { token: "" });
  sessionStorage.setItem(SAVED_SECRET, secret);
  sessionStorage.setItem(SAVED_PAGE, wantedPage());
  location.assign(url);
}

async function finishSingleSignOn(params: URLSearchParams): Promise<void> {
  const secret = sessionStorage.getItem(SAVED_SECRET);
  const page = sessionStorage.getItem(SAVED_PAGE) ?? "/";
  sessionStorage.removeItem(SAVED_SECRET);
  sessionStorage.removeItem(SAVED_PAGE);
  if (!secret) throw new ApiError("this single sign-on did not begin in this tab", { hint: "start it again" });
  const refusal = params.get("error");
  if (refusal) throw new ApiError(`the identity provider refused: ${params.get("error_description") ?? refusal}`);
  const value = {
    code: params.get("code") ?? "",
    state: params.get("state") ?? "",
    redirectUri: location.origin + CALLBACK,
  };
  await openSession({ case: "singleSignOn", value }, secret, page);
}

/** Logs in with the proof in the address, if there is one, and removes it from the address and the history. */
export function logInFromAddress(): Promise<void> | undefined {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  const callback = location.pathname === CALLBACK ? new URLSearchParams(location.search) : undefined;
  if (!code && !callback) return undefined;
  navigate("/login", { replace: true });
  return callback ? finishSingleSignOn(callback) : openSession({ case: "linkCode", value: code ?? "" });
}

/** Forgets the session at once, also if no controller answers, and ends it in the cluster. */
export async function logOut(): Promise<void> {
  const options = { token: token.get() };
  token.set("");
  navigate("/login");
  try {
    const { sessions } = await call(SessionService.method.listSessions, {}, options);
    const name = sessions.find(({ current }) => current)?.meta?.name;
    if (name) await call(SessionService.method.endSession, { name }, options);
  } catch (error) {
    if (!ApiError.from(error).isTransient) return;
    toast.warning(
      "This browser has forgotten the session, but no controller could end it. It stays valid until it expires.",
    );
  }
}
