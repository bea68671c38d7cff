import { useEffect, useState } from "react";
import { Link } from "wouter";

import { useRead } from "@/api";
import { sessionWasEnded, token } from "@/api/connection";
import { Logo } from "@/app/Logo";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { useStore } from "@/lib/store";
import { Code, ErrorNotice, Loading, Notice, TextField, useTitle } from "@/ui";

import { logIn, logInFromAddress, startSingleSignOn } from "./login";
import "./LoginPage.css";
import { windowProof } from "./proofs";
import { ByPasskey, ByPassword, BySingleSignOn, ProofForm } from "./ways";

interface Props {
  /** The account whose form waits behind the login. */
  draftOf: string | undefined;
}

export function LoginPage({ draftOf }: Props) {
  useTitle("Log in");
  const [address, setAddress] = useState<{ busy: boolean; error?: unknown }>({ busy: false });
  useEffect(() => {
    const follow = () => {
      const login = logInFromAddress();
      if (!login) return;
      setAddress({ busy: true });
      login.catch((error: unknown) => setAddress({ busy: false, error }));
    };
    follow();
    // A link that is pasted into this tab does not load the page again.
    window.addEventListener("hashchange", follow);
    return () => window.removeEventListener("hashchange", follow);
  }, []);

  return (
    <main className="login">
      <Logo />
      <div className="card">
        <h1>Log in</h1>
        {address.busy ? <Loading text="Logging in…" /> : <Choices draftOf={draftOf} addressError={address.error} />}
      </div>
      <p className="muted">{location.host}</p>
    </main>
  );
}

function Choices({ addressError, draftOf }: Props & { addressError: unknown }) {
  const options = useRead(LoginService.method.getLoginOptions, {});
  const wasEnded = useStore(sessionWasEnded);
  const hasSession = useStore(token) !== "";
  const [apiToken, setApiToken] = useState("");
  const { passwords, singleSignOn } = options.data ?? {};
  return (
    <>
      {(wasEnded || draftOf) && (
        <Notice>
          Your session has expired or was ended. Log in again to continue.
          {draftOf && ` The open form is kept for ${draftOf}.`}
        </Notice>
      )}
      <ErrorNotice error={addressError ?? options.error} />
      {hasSession && (
        <p>
          This browser is still logged in. <Link href="/">Continue to the overview</Link>
        </p>
      )}
      {singleSignOn && (
        <BySingleSignOn verb="Log in" start={draftOf ? () => windowProof().then(logIn) : startSingleSignOn} />
      )}
      {passwords && <ByPassword verb="Log in" onProof={logIn} />}
      {passwords && <ByPasskey verb="Log in" onProof={logIn} />}
      <details open={passwords === false}>
        <summary>Other ways to log in</summary>
        <p className="muted">Ask an administrator for an invitation, or run this where you use berth.</p>
        <Code text="berth web" label="Command" />
        <div className="login-or">or</div>
        <ProofForm
          submit="Log in with the token"
          onSubmit={() => logIn({ proof: { case: "apiToken", value: apiToken.trim() } })}
        >
          <TextField required mono type="password" label="API token" value={apiToken} onChange={setApiToken} />
        </ProofForm>
      </details>
    </>
  );
}
