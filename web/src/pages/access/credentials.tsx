// New tokens. Their secrets are made here and shown once; the cluster gets only a hash.
import { type ReactNode, useState } from "react";

import { call } from "@/api";
import { randomHex } from "@/api/retry";
import { CredentialService, type IdentityRole } from "@/gen/berth/v1/credential_pb";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { Button, Code, Dialog } from "@/ui";

import { newSecret } from "../login/proofs";
import type { Closable } from "../shared/Change";

export const DAY_SECONDS = 86_400;
export const JOIN_SPANS = [
  { value: 900, label: "15 minutes" },
  { value: 7200, label: "2 hours" },
  { value: DAY_SECONDS, label: "1 day" },
];

interface TokenRequest {
  confirmation: string;
  /** Without a name, the token gets one that begins with `about`. */
  name?: string;
  about: string;
  purpose: { case: "account"; value: string } | { case: "join"; value: { role: IdentityRole; name: string } };
  seconds: number;
  hosts?: number;
}

export function useNewToken() {
  // The same for each attempt, so that one with an unknown outcome leaves no second token.
  const [{ secret, suffix }] = useState(() => ({ secret: newSecret(), suffix: randomHex(6) }));
  const [token, setToken] = useState<{ text: string; secret: string; controllers: string[] }>();
  const create = async ({ about, seconds, ...request }: TokenRequest) => {
    const name = request.name || `${about.slice(0, 50)}-${suffix}`;
    const { authority, controllers } = await call(LoginService.method.getLoginOptions, {});
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(secret)));
    await call(CredentialService.method.createToken, { ...request, name, hash, lastingSeconds: BigInt(seconds) });
    setToken({ text: `berth.${name}.${secret}.${authority}`, secret, controllers });
  };
  return { token, create };
}

/** A shell would expand the brackets of an IPv6 address. */
function quote(word: string): string {
  return /^[\w.:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

export function joinCommand(program: string, name: string, token: { text: string; controllers: string[] }): string {
  const controllers = token.controllers.map((address) => ` --controller ${quote(address)}`).join("");
  return `${program} join --name ${name} --token ${token.text}${controllers}`;
}

export function ShownOnce({
  title,
  label,
  text,
  children,
  onClose,
}: Closable & { title: string; label: string; text: string; children: ReactNode }) {
  return (
    <Dialog title={title} onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
      <p>{children}</p>
      <Code label={label} text={text} />
      <p className="muted">Keep this secret. It is not shown again.</p>
    </Dialog>
  );
}
