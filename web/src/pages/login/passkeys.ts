// The browser's part of making and using a passkey.
import { ApiError } from "@/api";
import type { PasskeyChallenge } from "@/gen/berth/v1/session_pb";

/** Why passkeys cannot work on this page. Whether the browser trusts the certificate shows only in an attempt. */
export function passkeyObstacle(): string | undefined {
  if (/^([\d.]+|\[.*\])$/.test(location.hostname)) {
    return "Passkeys need a DNS name and a certificate that the browser trusts. This page was opened by an IP address.";
  }
  const isSupported = "PublicKeyCredential" in window && "parseRequestOptionsFromJSON" in PublicKeyCredential;
  return isSupported ? undefined : "Passkeys need a newer browser.";
}

async function answerOf(asked: Promise<Credential | null>, state: Uint8Array) {
  try {
    return { credential: JSON.stringify(await asked), state };
  } catch (cause) {
    if (cause instanceof DOMException && cause.name === "InvalidStateError") {
      throw new ApiError("this device already has a passkey for your account");
    }
    throw new ApiError("the browser gave no passkey", {
      hint: "the request was cancelled, the device has no passkey for this address, or the browser does not trust the certificate of this page",
    });
  }
}

export function makePasskey({ options, state }: PasskeyChallenge) {
  const publicKey = PublicKeyCredential.parseCreationOptionsFromJSON(JSON.parse(options));
  return answerOf(navigator.credentials.create({ publicKey }), state);
}

export function signWithPasskey({ options, state }: PasskeyChallenge) {
  const publicKey = PublicKeyCredential.parseRequestOptionsFromJSON(JSON.parse(options));
  return answerOf(navigator.credentials.get({ publicKey }), state);
}
