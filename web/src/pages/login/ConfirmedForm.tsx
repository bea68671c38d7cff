import { type ComponentProps, useState } from "react";

import { ApiError, useRead } from "@/api";
import { clusterNow } from "@/api/connection";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { useStore } from "@/lib/store";
import { Dialog, FormDialog, Loaded, Notice } from "@/ui";

import { useOwnAccount } from "../account/own";
import type { Closable } from "../shared/Change";
import { confirmed, confirmSession } from "./login";
import { type Proof, windowProof } from "./proofs";
import { ByPasskey, ByPassword, BySingleSignOn } from "./ways";

type Props = Omit<ComponentProps<typeof FormDialog>, "onSubmit"> & {
  onSubmit: (confirmation: string) => Promise<unknown>;
};

/** A form that creates or removes a credential. While the session is not confirmed, it asks for a login instead. */
export function ConfirmedForm({ onSubmit, ...form }: Props) {
  const current = useStore(confirmed);
  // A confirmation that runs out does not interrupt the typing: the controller's refusal asks for the next one.
  const [openedAtMs] = useState(clusterNow);
  const [wasRefused, setRefused] = useState(false);
  if (!current || current.untilMs <= openedAtMs) return <ConfirmLogin wasRefused={wasRefused} onClose={form.onClose} />;
  const submit = async () => {
    try {
      await onSubmit(current.confirmation);
    } catch (error) {
      if (ApiError.from(error).code === "BE-4003") {
        setRefused(true);
        confirmed.set(undefined);
      }
      throw error;
    }
  };
  return <FormDialog {...form} onSubmit={submit} />;
}

function ConfirmLogin({ wasRefused, onClose }: Closable & { wasRefused: boolean }) {
  const { name, logins, query } = useOwnAccount();
  const options = useRead(LoginService.method.getLoginOptions, {});
  const way = { verb: "Confirm", onProof: (proof: Proof) => confirmSession(name, proof) };
  return (
    <Dialog title="Confirm that it is you" onClose={onClose}>
      <Loaded query={query.data ? options : { ...query, data: undefined }}>
        {({ passwords, singleSignOn }) =>
          !passwords ? (
            <Notice tone="warn">A browser can create credentials once the cluster version has been raised.</Notice>
          ) : (
            <>
              <p>
                {wasRefused
                  ? "Your confirmation has run out, and the form was not saved. Confirm, then send it again."
                  : `This changes who can enter the cluster, so log in as ${name} once more. That counts for ten minutes.`}
              </p>
              {logins?.password && <ByPassword {...way} account={name} />}
              {!!logins?.passkeys.length && <ByPasskey {...way} />}
              {singleSignOn && <BySingleSignOn verb="Confirm" start={() => windowProof().then(way.onProof)} />}
              {!logins && (
                <Notice tone="warn" title="You have no password or passkey">
                  Open a new link, and set one within ten minutes without reloading the page. You get a link as an
                  invitation from an administrator, or from <code>berth web</code>.
                </Notice>
              )}
            </>
          )
        }
      </Loaded>
    </Dialog>
  );
}
