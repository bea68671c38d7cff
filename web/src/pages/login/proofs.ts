// The ways in which users prove who they are, to log in or to confirm a session.
import type { MessageInitShape } from "@bufbuild/protobuf";

import { ApiError, call } from "@/api";
import { randomHex } from "@/api/retry";
import { LoginService, type OpenSessionRequestSchema } from "@/gen/berth/v1/session_pb";
import { createSavedStore } from "@/lib/store";

import { signWithPasskey } from "./passkeys";

export interface Proof {
  proof: MessageInitShape<typeof OpenSessionRequestSchema>["proof"];
  /** That of the new session, if the proof is bound to it. */
  secret?: string;
}

export const CALLBACK = "/login/callback";
export const ANONYMOUS = { token: "" };
const SAVED_CHANNEL = "berth.sign-on.channel";

export function newSecret(): string {
  return randomHex(40);
}

/** With this, the wrong passwords of others do not slow this browser down. It outlives a logout. */
export function knownBrowser(account: string) {
  return createSavedStore(`berth.known-browser.${account}`);
}

export function passwordProof(typed: { account: string; password: string; code: string }): Proof {
  const account = typed.account.trim().toLowerCase();
  const value = {
    account,
    password: typed.password.normalize("NFKC"),
    code: typed.code.replace(/\s/g, ""),
    knownBrowser: knownBrowser(account).get(),
  };
  return { proof: { case: "password", value } };
}

export async function passkeyProof(): Promise<Proof> {
  const secret = newSecret();
  const challenge = await call(LoginService.method.startPasskeyLogin, { secret, origin: location.origin }, ANONYMOUS);
  return { secret, proof: { case: "passkey", value: await signWithPasskey(challenge) } };
}

export async function providerUrl(secret: string): Promise<string> {
  const redirectUri = location.origin + CALLBACK;
  return (await call(LoginService.method.startSingleSignOn, { secret, redirectUri }, ANONYMOUS)).url;
}

export function callbackProof(secret: string, search: string): Proof {
  const params = new URLSearchParams(search);
  const refusal = params.get("error");
  if (refusal) throw new ApiError(`the identity provider refused: ${params.get("error_description") ?? refusal}`);
  const value = {
    code: params.get("code") ?? "",
    state: params.get("state") ?? "",
    redirectUri: location.origin + CALLBACK,
  };
  return { secret, proof: { case: "singleSignOn", value } };
}

/**
 * Single sign-on in a second window, so that this page keeps its forms. If the user closes that window, the promise
 * never settles: a page cannot watch a window of another origin.
 */
export async function windowProof(): Promise<Proof> {
  const opened = window.open("", "_blank", "popup,width=560,height=720");
  if (!opened) throw new ApiError("the browser blocked the window for single sign-on", { hint: "allow pop-ups here" });
  const [secret, channel] = [newSecret(), new BroadcastChannel(newSecret())];
  try {
    opened.sessionStorage.setItem(SAVED_CHANNEL, channel.name);
    const url = new URL(await providerUrl(secret));
    // The controller takes no earlier login at the provider as a confirmation.
    url.searchParams.set("prompt", "login");
    url.searchParams.set("max_age", "0");
    opened.location.assign(url);
    const answer = await new Promise<MessageEvent>((resolve) => channel.addEventListener("message", resolve));
    return callbackProof(secret, String(answer.data));
  } catch (error) {
    opened.close();
    throw error;
  } finally {
    channel.close();
  }
}

/** In that second window: hands the provider's answer back. False in any other window. */
export function returnToOpener(search: string): boolean {
  const name = sessionStorage.getItem(SAVED_CHANNEL);
  if (!name) return false;
  sessionStorage.removeItem(SAVED_CHANNEL);
  new BroadcastChannel(name).postMessage(search);
  window.close();
  return true;
}
