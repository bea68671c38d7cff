import { LogIn } from "lucide-react";
import { useEffect, useState } from "react";
import { Link } from "wouter";

import { useRead, useSubmit } from "@/api";
import { sessionWasEnded, token } from "@/api/connection";
import { Logo } from "@/app/Logo";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { useStore } from "@/lib/store";
import { Button, Code, ErrorNotice, Loading, Notice, TextField, useTitle } from "@/ui";

import { logInFromAddress, logInWithToken, startSingleSignOn } from "./login";
import "./LoginPage.css";

export function LoginPage() {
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
        {address.busy ? <Loading text="Logging in…" /> : <Choices addressError={address.error} />}
      </div>
      <p className="muted">{location.host}</p>
    </main>
  );
}

function Choices({ addressError }: { addressError: unknown }) {
  const options = useRead(LoginService.method.getLoginOptions, {});
  const wasEnded = useStore(sessionWasEnded);
  const hasSession = useStore(token) !== "";
  const [apiToken, setApiToken] = useState("");
  const { formRef, ...withToken } = useSubmit(() => logInWithToken(apiToken));
  const signOn = useSubmit(startSingleSignOn);
  const hasSignOn = options.data?.singleSignOn ?? false;
  return (
    <>
      {wasEnded && <Notice>Your session has expired or was ended. Log in again to continue.</Notice>}
      <ErrorNotice error={addressError ?? options.error} />
      {hasSession && (
        <p>
          This browser is still logged in. <Link href="/">Continue to the overview</Link>
        </p>
      )}
      {hasSignOn && (
        <Button variant="primary" icon={LogIn} busy={signOn.busy} onClick={signOn.run}>
          Log in with single sign-on
        </Button>
      )}
      <section>
        <h2>With the command line</h2>
        <p className="muted">Run this where you use berth. It opens the console, logged in as you.</p>
        <Code text="berth web" label="Command" />
      </section>
      <div className="login-or">or</div>
      <form
        ref={formRef}
        className="form"
        onSubmit={(event) => {
          event.preventDefault();
          withToken.run();
        }}
      >
        <TextField required mono type="password" label="API token" value={apiToken} onChange={setApiToken} />
        <ErrorNotice error={withToken.error} />
        <Button type="submit" variant={hasSignOn ? undefined : "primary"} busy={withToken.busy}>
          Log in
        </Button>
      </form>
    </>
  );
}
