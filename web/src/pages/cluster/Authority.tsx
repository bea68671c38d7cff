// The keys with which the cluster issues certificates and encrypts secrets.
import { useCan, useRead } from "@/api";
import { Consistency } from "@/gen/berth/v1/common_pb";
import { CredentialService } from "@/gen/berth/v1/credential_pb";
import { download } from "@/lib/download";
import { Badge, Card, CheckField, Loaded, Properties, useFields } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { ActionsMenu, someOf } from "../shared/Listing";

function Replace({ onClose }: Closable) {
  return (
    <ConfirmChange
      title="Replace the authority?"
      action="Replace"
      done="Replaced the authority"
      typeName="replace"
      method={CredentialService.method.replaceAuthority}
      request={() => ({})}
      onClose={onClose}
    >
      Controllers and hosts get new certificates within seconds, and the former ones stay valid until you retire their
      authority. VMs are not affected. If this page then loses its connection, reload it and accept the new certificate.
      Afterwards, back up the state: only that has the new key.
    </ConfirmChange>
  );
}

function Retire({ onClose }: Closable) {
  const { values, bind } = useFields({ leaveBehind: false });
  return (
    <ConfirmChange
      title="Retire the former authority?"
      action="Retire"
      done="Retired the former authority"
      typeName="retire"
      method={CredentialService.method.retireAuthority}
      request={() => values}
      loses={[
        "All its certificates. Those of the command line, of kubeconfigs and of metrics scrapers are not checked, so renew them first.",
        values.leaveBehind && "The access of hosts without a new certificate. They must join again.",
      ]}
      onClose={onClose}
    >
      <CheckField label="Leave hosts behind that have no new certificate" {...bind("leaveBehind")} />
    </ConfirmChange>
  );
}

function Reseal({ onClose }: Closable) {
  return (
    <ConfirmChange
      title="Replace the sealing key?"
      action="Replace"
      done="Encrypting all secrets with a new key"
      typeName="replace"
      method={CredentialService.method.replaceSealingKey}
      request={() => ({})}
      loses={["The present key. Without a copy of it, earlier backups of the state cannot be restored."]}
      onClose={onClose}
    >
      A backup needs the key of its time. Copy the file <code>sealing.key</code> from a controller before and after
      this, which a browser cannot do.
    </ConfirmChange>
  );
}

export function Authority() {
  const [mayChange, opener] = [useCan()("cluster.update", ""), useOpener()];
  // A renewed certificate changes no object.
  const query = useRead(CredentialService.method.getAuthority, { consistency: Consistency.STALE }, { everyMs: 15_000 });
  const { certificate, formerCounts, sealing, sealingKey, ended = [] } = query.data?.authority ?? {};
  const actions = [
    !!certificate && { label: "Download the certificate", onSelect: () => download("ca.pem", [certificate]) },
    mayChange &&
      !!certificate &&
      !formerCounts && { label: "Replace the authority…", danger: true, onSelect: opener(Replace, {}) },
    mayChange && formerCounts && { label: "Retire the former authority…", danger: true, onSelect: opener(Retire, {}) },
    mayChange && !sealing && { label: "Replace the sealing key…", danger: true, onSelect: opener(Reseal, {}) },
  ];
  const state = formerCounts ? <Badge tone="warn">The former one is still valid</Badge> : "The cluster's own";
  return (
    <Card
      title="Authority and sealing key"
      description="One issues the certificates, the other encrypts the secrets."
      actions={query.data && <ActionsMenu items={actions} />}
    >
      <Loaded query={query}>
        {({ behind }) => (
          <Properties
            items={[
              ["Authority", certificate ? state : "The cluster has none of its own"],
              formerCounts && [
                "Not renewed yet",
                someOf(
                  behind.map(({ who, why }) => `${who?.name} (${why})`),
                  20,
                ) || "No controller or host",
              ],
              [
                "Revoked certificates",
                someOf(
                  ended.map(({ who }) => who?.name ?? ""),
                  20,
                ),
              ],
              [
                "Sealing key",
                sealing ? (
                  <Badge key="sealing" tone="info" busy>
                    Being replaced
                  </Badge>
                ) : (
                  sealingKey || "The cluster's first"
                ),
              ],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
