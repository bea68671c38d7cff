import { useMemo, useState } from "react";
import { encode } from "uqr";

import { call, useSession } from "@/api";
import { SessionService } from "@/gen/berth/v1/session_pb";
import { CheckField, Code, FieldRow, Row, Stack, TextField, useFields } from "@/ui";

import { ShownOnce } from "../access/credentials";
import { ConfirmedForm } from "../login/ConfirmedForm";
import { knownBrowser } from "../login/proofs";
import type { Closable } from "../shared/Change";
import { createIfFirst } from "./own";

const MIN_CHARACTERS = 12;
const BASE32 = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

function randomBase32(length: number): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(length)), (byte) => BASE32[byte % 32]).join("");
}

function newSecondFactor() {
  const recoveryCode = () => Array.from({ length: 4 }, () => randomBase32(4)).join("-");
  return { codeSecret: randomBase32(32), recoveryCodes: Array.from({ length: 10 }, recoveryCode) };
}

/** Black on white in both themes, because not every app reads an inverted code. */
function QrCode({ text }: { text: string }) {
  const { size, data } = useMemo(() => encode(text, { border: 4 }), [text]);
  const squares = data.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : "")));
  return (
    <svg
      role="img"
      aria-label="QR code"
      viewBox={`0 0 ${size} ${size}`}
      width={size * 4}
      shapeRendering="crispEdges"
      style={{ flex: "none" }}
    >
      <rect width={size} height={size} fill="white" />
      <path d={squares.join("")} fill="black" />
    </svg>
  );
}

export function SetPassword({ hasOne, onClose }: Closable & { hasOne: boolean }) {
  const { account } = useSession();
  const [factor] = useState(newSecondFactor);
  const [isSaved, setSaved] = useState(false);
  const { values, bind } = useFields({ password: "", again: "", code: "", newFactor: !hasOne });
  if (isSaved) {
    return (
      <ShownOnce
        title="Save your recovery codes"
        label="Recovery codes"
        text={factor.recoveryCodes.join("\n")}
        onClose={onClose}
      >
        If you lose your authenticator app, each of these works once in place of its code.
      </ShownOnce>
    );
  }
  const [password, code] = [values.password.normalize("NFKC"), values.code.replace(/\s/g, "")];
  const save = async (confirmation: string) => {
    await createIfFirst(account);
    const answer = await call(SessionService.method.setPassword, {
      confirmation,
      password,
      ...(values.newFactor && { ...factor, code }),
    });
    knownBrowser(account).set(answer.knownBrowser);
    setSaved(values.newFactor);
  };
  const entry = encodeURIComponent(`${account}@${location.hostname.replaceAll(":", "-")}`);
  const isComplete =
    Array.from(password).length >= MIN_CHARACTERS &&
    values.again === values.password &&
    (!values.newFactor || /^\d{6}$/.test(code));
  return (
    <ConfirmedForm
      title="Set your password"
      submit="Save"
      done="Saved the password, and ended your other sessions"
      staysOpen={values.newFactor}
      invalid={!isComplete}
      onSubmit={save}
      onClose={onClose}
    >
      {/* Tells a password manager whose password this is. */}
      <input hidden readOnly autoComplete="username" value={account} />
      <FieldRow>
        <TextField
          required
          type="password"
          autoComplete="new-password"
          label="New password"
          hint={`At least ${MIN_CHARACTERS} characters.`}
          {...bind("password")}
        />
        <TextField
          required
          type="password"
          autoComplete="new-password"
          label="Repeat it"
          error={!values.password.startsWith(values.again) && "The passwords differ."}
          {...bind("again")}
        />
      </FieldRow>
      {hasOne && <CheckField label="Also replace the second factor and the recovery codes" {...bind("newFactor")} />}
      {values.newFactor && (
        <>
          <Row gap={4}>
            <QrCode text={`otpauth://totp/Berth:${entry}?secret=${factor.codeSecret}&issuer=Berth`} />
            <Stack gap={2}>
              <p>A password needs a second factor. Scan this with an authenticator app, or type the secret into it.</p>
              <Code label="Secret" text={factor.codeSecret} />
            </Stack>
          </Row>
          <TextField
            required
            mono
            label="Code"
            autoComplete="one-time-code"
            hint="The six digits that the app shows now."
            {...bind("code")}
          />
        </>
      )}
    </ConfirmedForm>
  );
}
