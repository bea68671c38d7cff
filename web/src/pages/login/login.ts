// Opens, confirms and ends the session of this browser.
import { navigate } from "wouter/use-browser-location";

import { ApiError, call } from "@/api";
import { sessionWasEnded, token, tokenAccount } from "@/api/connection";
import { LoginMethod, LoginService, type OpenSessionResponse, SessionService } from "@/gen/berth/v1/session_pb";
import { createStore } from "@/lib/store";
import { toast } from "@/ui";

import {
  ANONYMOUS,
  CALLBACK,
  callbackProof,
  knownBrowser,
  newSecret,
  type Proof,
  providerUrl,
  returnToOpener,
} from "./proofs";

const SAVED_SECRET = "berth.sign-on.secret";
const SAVED_PAGE = "berth.sign-on.page";

/** Lets the session create credentials. It is never stored, so a copy of the browser's storage cannot do that. */
export const confirmed = createStore<{ confirmation: string; untilMs: number } | undefined>(undefined);
token.subscribe(() => confirmed.set(undefined));

/** The login is shown in place of the page that was asked for, which follows it. */
function wantedPage(): string {
  return location.pathname.startsWith("/login") ? "/" : location.pathname + location.search;
}

function openSession({ proof, secret = newSecret() }: Proof, confirmation: string) {
  return call(LoginService.method.openSession, { secret, proof, confirmation }, ANONYMOUS);
}

function adopt(answer: OpenSessionResponse, confirmation: string): void {
  const account = answer.session?.account ?? "";
  if (answer.knownBrowser) knownBrowser(account).set(answer.knownBrowser);
  sessionWasEnded.set(false);
  tokenAccount.set(account);
  token.set(answer.token);
  confirmed.set({ confirmation, untilMs: Number(answer.confirmedUntilMs) });
}

export async function logIn(proof: Proof, page = wantedPage()): Promise<void> {
  // Who comes by a link may have nothing yet with which to confirm later.
  const confirmation = proof.proof?.case === "linkCode" ? newSecret() : "";
  const answer = await openSession(proof, confirmation);
  adopt(answer, confirmation);
  // A path that begins with two slashes would name another origin.
  navigate(answer.session?.method === LoginMethod.INVITATION ? "/account" : page.replace(/^\/+/, "/"), {
    replace: true,
  });
}

/** Replaces the session with a confirmed one of the same account. */
export async function confirmSession(account: string, proof: Proof): Promise<void> {
  const [former, confirmation] = [token.get(), newSecret()];
  const answer = await openSession(proof, confirmation);
  if (answer.session?.account !== account) {
    await endSession(answer.token);
    throw new ApiError(`this is a login of ${answer.session?.account}, not of ${account}`);
  }
  adopt(answer, confirmation);
  await endSession(former);
}

export async function startSingleSignOn(): Promise<void> {
  const secret = newSecret();
  const url = await providerUrl(secret);
  sessionStorage.setItem(SAVED_SECRET, secret);
  sessionStorage.setItem(SAVED_PAGE, wantedPage());
  location.assign(url);
}

async function finishSingleSignOn(search: string): Promise<void> {
  const secret = sessionStorage.getItem(SAVED_SECRET);
  const page = sessionStorage.getItem(SAVED_PAGE) ?? "/";
  sessionStorage.removeItem(SAVED_SECRET);
  sessionStorage.removeItem(SAVED_PAGE);
  if (!secret) throw new ApiError("this single sign-on did not begin in this tab", { hint: "start it again" });
  await logIn(callbackProof(secret, search), page);
}

/** Logs in with the proof in the address, if there is one, and removes it from the address and the history. */
export function logInFromAddress(): Promise<void> | undefined {
  const { hash, pathname, search } = location;
  const code = new URLSearchParams(hash.slice(1)).get("code");
  if (!code && pathname !== CALLBACK) return undefined;
  navigate("/login", { replace: true });
  if (code) return logIn({ proof: { case: "linkCode", value: code } });
  return returnToOpener(search) ? undefined : finishSingleSignOn(search);
}

/** Forgets the session at once, also if no controller answers, and ends it in the cluster. */
export async function logOut(): Promise<void> {
  const former = token.get();
  tokenAccount.set("");
  token.set("");
  navigate("/login");
  await endSession(former);
}

async function endSession(sessionToken: string): Promise<void> {
  const options = { token: sessionToken };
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
