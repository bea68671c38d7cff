// The controls for each proof, which the login and the confirmation share.
import { Fingerprint, LogIn } from "lucide-react";
import { type ReactNode, useState } from "react";

import { useSubmit } from "@/api";
import { Button, ErrorNotice, TextField, useFields } from "@/ui";

import { passkeyObstacle } from "./passkeys";
import { passkeyProof, passwordProof, type Proof } from "./proofs";

interface WayProps {
  verb: string;
  onProof: (proof: Proof) => Promise<void>;
}

export function ProofForm({
  submit,
  primary,
  onSubmit,
  children,
}: {
  submit: string;
  primary?: boolean;
  onSubmit: () => Promise<void>;
  children?: ReactNode;
}) {
  const { formRef, run, busy, error } = useSubmit(onSubmit);
  return (
    <form
      ref={formRef}
      className="form"
      onSubmit={(event) => {
        event.preventDefault();
        run();
      }}
    >
      {children}
      <ErrorNotice error={error} />
      <Button type="submit" variant={primary ? "primary" : undefined} busy={busy}>
        {submit}
      </Button>
    </form>
  );
}

export function ByPassword({ verb, onProof, account }: WayProps & { account?: string }) {
  const { values, bind } = useFields({ account: account ?? "", password: "", code: "" });
  return (
    <ProofForm primary submit={verb} onSubmit={() => onProof(passwordProof(values))}>
      {!account && <TextField required label="Account" autoComplete="username" {...bind("account")} />}
      <TextField required type="password" label="Password" autoComplete="current-password" {...bind("password")} />
      <TextField
        required
        mono
        label="Code"
        autoComplete="one-time-code"
        hint="From your authenticator app, or a recovery code. Each works once."
        {...bind("code")}
      />
    </ProofForm>
  );
}

export function ByPasskey({ verb, onProof }: WayProps) {
  const { formRef, run, busy, error } = useSubmit(async () => onProof(await passkeyProof()));
  const obstacle = passkeyObstacle();
  if (obstacle) return <p className="muted">{obstacle}</p>;
  return (
    <>
      <Button ref={formRef} icon={Fingerprint} busy={busy} onClick={run}>
        {verb} with a passkey
      </Button>
      <ErrorNotice error={error} />
    </>
  );
}

/** Never busy, because the user may close the provider's window and try again. */
export function BySingleSignOn({ verb, start }: { verb: string; start: () => Promise<void> }) {
  const [error, setError] = useState<unknown>();
  return (
    <>
      <Button icon={LogIn} onClick={() => void start().catch(setError)}>
        {verb} with single sign-on
      </Button>
      <ErrorNotice error={error} />
    </>
  );
}
