import { Route } from "lucide-react";
import { useSearchParams } from "wouter";

import { useRead } from "@/api";
import { NetworkObjectService, type TraceStep } from "@/gen/berth/v1/network_object_pb";
import { words } from "@/lib/format";
import { setSearchParams } from "@/lib/hooks";
import { Badge, Button, Card, Empty, ErrorNotice, FieldRow, Loading, Page, Row, TextField, useFields } from "@/ui";

import { ProjectField, useFirstProject, VmField } from "../shared/fields";
import { Steps } from "../shared/Steps";
import { parsePorts } from "./ports";

function Result({ steps, title }: { steps: readonly TraceStep[]; title: string }) {
  const passes = steps.every((step) => step.passes);
  return (
    <Card title={title} actions={<Badge tone={passes ? "good" : "bad"}>{passes ? "Allowed" : "Dropped"}</Badge>}>
      <Steps
        steps={steps.map((step) => ({
          name: words(step.stage),
          state: step.passes ? "done" : "failed",
          message: step.message,
        }))}
      />
    </Card>
  );
}

export default function TracePage() {
  const [params] = useSearchParams();
  const first = useFirstProject("network.read");
  const asked = {
    in: params.get("in") ?? first,
    from: params.get("from") ?? "",
    to: params.get("to") ?? "",
    port: params.get("port") ?? "",
  };
  const { values, bind } = useFields(asked);
  const ports = parsePorts(asked.port);
  const input =
    asked.from && asked.to && ports ? { project: asked.in, from: asked.from, to: asked.to, port: ports[0] } : undefined;
  const { data, error } = useRead(NetworkObjectService.method.traceConnection, input);
  const isPort = parsePorts(values.port) !== undefined && !/[,-]|\S\s+\S/.test(values.port);
  return (
    <Page title="Trace" subtitle="Where a new connection from a VM would be allowed or dropped. No packet is sent.">
      <Card>
        <form
          className="form"
          onSubmit={(event) => {
            event.preventDefault();
            setSearchParams({ ...values, from: values.from.trim(), to: values.to.trim() });
          }}
        >
          <FieldRow>
            <ProjectField right="network.read" {...bind("in")} />
            <VmField label="From the VM" required project={values.in} {...bind("from")} />
            <VmField label="To a VM or an address" required project={values.in} {...bind("to")} />
            <TextField
              label="Port"
              mono
              placeholder="Ping"
              error={!isPort && "Give one port, such as 443 or udp/53."}
              {...bind("port")}
            />
          </FieldRow>
          <Row>
            <Button type="submit" variant="primary" disabled={!isPort}>
              Trace
            </Button>
          </Row>
        </form>
      </Card>
      {error ? (
        <ErrorNotice error={error} />
      ) : data ? (
        <Result steps={data.steps} title={`From ${asked.from} to ${asked.to}`} />
      ) : input ? (
        <Loading />
      ) : (
        <Empty icon={Route} title="Name both ends">
          The result lists each policy, host and load balancer on the way, and follows changes of the cluster.
        </Empty>
      )}
    </Page>
  );
}
