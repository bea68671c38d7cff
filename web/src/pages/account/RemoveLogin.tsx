import { call, writeTo } from "@/api";
import type { Account } from "@/gen/berth/v1/account_pb";
import { SessionService } from "@/gen/berth/v1/session_pb";
import { Notice } from "@/ui";

import { ConfirmedForm } from "../login/ConfirmedForm";
import type { Closable } from "../shared/Change";

/** Removes a passkey or, without its name, the password. */
export function RemoveLogin({
  account: { meta, logins },
  passkey,
  onClose,
}: Closable & { account: Account; passkey?: string }) {
  const what = passkey ? `the passkey ${passkey}` : "the password";
  const isLast = (logins?.passkeys.length ?? 0) + Number(logins?.password) === 1;
  return (
    <ConfirmedForm
      danger
      title={`Remove ${what} of ${meta?.name}?`}
      submit="Remove"
      done={`Removed ${what}`}
      onSubmit={(confirmation) =>
        call(SessionService.method.removeLogin, { write: writeTo(meta), confirmation, account: meta?.name, passkey })
      }
      onClose={onClose}
    >
      <p>{passkey ? "It no longer logs in." : "Its second factor and its recovery codes are removed too."}</p>
      {isLast && <Notice tone="warn">This is the last login of the account, which then needs a new invitation.</Notice>}
    </ConfirmedForm>
  );
}
