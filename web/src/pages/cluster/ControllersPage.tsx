import { Download, Plus } from "lucide-react";

import { useCan, useRead } from "@/api";
import { ClusterService, type ClusterStatus, type Member, MemberRole } from "@/gen/berth/v1/cluster_pb";
import { Consistency } from "@/gen/berth/v1/common_pb";
import { bytes, count, enumLabel, plural, sentence } from "@/lib/format";
import {
  Badge,
  Button,
  Card,
  FieldRow,
  Grid,
  Loaded,
  None,
  Notice,
  Page,
  Progress,
  Stat,
  Table,
  TextField,
  useFields,
} from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { numberColumn, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { AddController } from "./AddController";
import { Authority } from "./Authority";
import { StateBackup } from "./StateBackup";

type Props = Closable & { member: Member };

function TransferLeadership({ member, onClose }: Props) {
  return (
    <ConfirmChange
      title={`Make ${member.name} the leader?`}
      action="Transfer"
      danger={false}
      done={`${member.name} leads now`}
      method={ClusterService.method.transferLeadership}
      request={() => ({ to: member.id })}
      onClose={onClose}
    >
      Changes wait for a moment, and all hosts connect to the new leader. VMs are not affected.
    </ConfirmChange>
  );
}

function Promote({ member, onClose }: Props) {
  return (
    <ConfirmChange
      title={`Give ${member.name} a vote?`}
      action="Promote"
      danger={false}
      done={`${member.name} has a vote`}
      method={ClusterService.method.promoteMember}
      request={() => ({ id: member.id })}
      onClose={onClose}
    >
      It then counts for the majority, so it must keep running.
    </ConfirmChange>
  );
}

function Edit({ member, onClose }: Props) {
  const { values, bind } = useFields({ api: member.apiAddress, raft: member.raftAddress, domain: member.domain });
  const request = () => {
    const {
      api = "",
      raft = "",
      domain,
    } = read.anyOf({
      api: read.changed(member.apiAddress, read.text(values.api)),
      raft: read.changed(member.raftAddress, read.text(values.raft)),
      domain: read.changed(member.domain, values.domain.trim()),
    });
    return { id: member.id, apiAddress: api, raftAddress: raft, domain };
  };
  return (
    <ChangeForm
      title={`Change ${member.name}`}
      submit="Save"
      done={`Changed ${member.name}`}
      method={ClusterService.method.updateMember}
      request={request}
      onClose={onClose}
    >
      <TextField label="Failure domain" hint="Such as its rack or room." {...bind("domain")} />
      <FieldRow>
        <TextField required mono label="Address of its API" {...bind("api")} />
        <TextField required mono label="Address for controllers" {...bind("raft")} />
      </FieldRow>
      <p className="muted">The addresses only tell the others where it listens. A wrong one cuts it off.</p>
    </ChangeForm>
  );
}

function Remove({ member, onClose }: Props) {
  return (
    <ConfirmChange
      title={`Remove the controller ${member.name}?`}
      action="Remove"
      done={`Removed ${member.name}`}
      typeName={member.name}
      method={ClusterService.method.removeMember}
      request={() => ({ id: member.id })}
      loses={[
        `Its copy of the cluster's state${member.voter ? ", and its vote" : ""}. It can only return as a new member.`,
      ]}
      onClose={onClose}
    />
  );
}

function RaiseVersion({ to, onClose }: Closable & { to: number }) {
  return (
    <ConfirmChange
      title={`Raise the cluster version to ${to}?`}
      action="Raise"
      done={`The cluster version is ${to}`}
      method={ClusterService.method.raiseClusterVersion}
      request={() => ({ to })}
      loses={["The way back: older controllers can no longer run this cluster."]}
      onClose={onClose}
    >
      This switches on the features that the updated controllers have brought.
    </ConfirmChange>
  );
}

function Actions({ status: { members, clusterVersion } }: { status: ClusterStatus }) {
  const opener = useOpener();
  const to = Math.min(...members.map((member) => member.newestClusterVersion));
  return (
    <>
      {to > clusterVersion && <Button onClick={opener(RaiseVersion, { to })}>Raise the cluster version</Button>}
      <Button variant="primary" icon={Plus} onClick={opener(AddController, { members })}>
        Add controller
      </Button>
    </>
  );
}

function Health({ member: { reachable, trouble, snapshot, lag } }: { member: Member }) {
  if (snapshot)
    return (
      <Progress
        label="Snapshot"
        value={Number(snapshot.sentBytes) / Number(snapshot.totalBytes)}
        text={`${bytes(snapshot.sentBytes)} of a snapshot`}
      />
    );
  if (!reachable || trouble)
    return (
      <>
        <Badge tone={reachable ? "warn" : "bad"}>{reachable ? "Unhealthy" : "Unreachable"}</Badge> {sentence(trouble)}
      </>
    );
  return (
    <>
      <Badge tone="good">Healthy</Badge>{" "}
      {!!lag && lag > 100 && <span className="muted">{plural(lag, "entry", "entries")} behind</span>}
    </>
  );
}

function Status({ status }: { status: ClusterStatus }) {
  const [can, opener] = [useCan(), useOpener()];
  const voters = status.members.filter((member) => member.voter);
  const healthy = voters.filter((member) => member.reachable && !member.trouble).length;
  const spare = healthy - Math.floor(voters.length / 2) - 1;
  return (
    <>
      {status.warnings.map(({ kind, member, message }) => (
        <Notice key={kind + member + message} tone="warn">
          {sentence(message)}
        </Notice>
      ))}
      <Grid min={160}>
        <Stat
          label="Leader"
          value={status.leader || "None"}
          tone={status.leader ? undefined : "bad"}
          detail={`This page talks to ${status.answeredBy}`}
        />
        <Stat
          label="Healthy voters"
          value={`${healthy} of ${voters.length}`}
          tone={spare < 0 ? "bad" : healthy < voters.length ? "warn" : undefined}
          detail={spare < 0 ? "No majority" : spare === 0 ? "None may fail" : `${spare} may fail`}
        />
        <Stat label="Cluster version" value={status.clusterVersion} detail={`Incarnation ${status.incarnation}`} />
        <Stat label="Revision" value={count(status.revision)} detail="Counts all changes" />
      </Grid>
      <Card flush>
        <Table<Member>
          label="Controllers"
          rows={status.members}
          rowKey={(member) => member.name}
          columns={[
            { key: "name", header: "Name", cell: (member) => <strong>{member.name}</strong> },
            {
              key: "role",
              header: "Role",
              width: 100,
              cell: ({ role }) => (role ? enumLabel(MemberRole, role) : <None />),
            },
            { key: "health", header: "Health", grow: 2, cell: (member) => <Health member={member} /> },
            textColumn("Address", (member) => member.apiAddress, { grow: 1.5 }),
            textColumn("Failure domain", (member) => member.domain, { optional: true }),
            textColumn("Version", (member) => member.version, { optional: true }),
            numberColumn("On disk", (member) => member.storeBytes, bytes),
          ]}
          rowActions={(member) =>
            can("cluster.update", "")
              ? [
                  member.role === MemberRole.FOLLOWER && {
                    label: "Make it the leader…",
                    onSelect: opener(TransferLeadership, { member }),
                  },
                  !member.voter && { label: "Give it a vote…", onSelect: opener(Promote, { member }) },
                  { label: "Change…", onSelect: opener(Edit, { member }) },
                  member.voter &&
                    member.role !== MemberRole.LEADER && {
                      label: "Replace…",
                      onSelect: opener(AddController, { members: status.members, replaces: member }),
                    },
                  status.members.length > 1 && { label: "Remove…", danger: true, onSelect: opener(Remove, { member }) },
                ]
              : []
          }
        />
      </Card>
      <Authority />
    </>
  );
}

export default function ControllersPage() {
  const [can, opener] = [useCan(), useOpener()];
  // This page matters most when there is no leader, and a controller that fails changes no object.
  const query = useRead(
    ClusterService.method.getStatus,
    { consistency: Consistency.STALE },
    { watch: false, everyMs: 2000 },
  );
  return (
    <Page
      title="Controllers"
      subtitle="They replicate the cluster's state. A majority of the voters must run."
      actions={
        <>
          {can("cluster.backup", "") && (
            <Button icon={Download} onClick={opener(StateBackup, {})}>
              Back up the state
            </Button>
          )}
          {query.data && can("cluster.update", "") && <Actions status={query.data} />}
        </>
      }
    >
      <Loaded query={query}>{(status) => <Status status={status} />}</Loaded>
    </Page>
  );
}
