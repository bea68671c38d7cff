import { useLocation } from "wouter";

import { useReadAll } from "@/api";
import { GuestClusterService } from "@/gen/berth/v1/guest_cluster_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { nameError } from "@/lib/format";
import { path } from "@/lib/paths";
import { CheckField, FieldRow, SelectField, TextArea, useFields } from "@/ui";

import { usableIn } from "../images/owner";
import { ChangeForm, type Closable } from "../shared/Change";
import {
  CountField,
  named,
  NameField,
  namesOf,
  ProjectField,
  Repeated,
  SizeField,
  useFirstProject,
} from "../shared/fields";
import * as read from "../shared/read";
import { ClassField } from "../storage/volumeDialogs";

export const CONTROL_PLANE_COUNTS = [1, 3, 5, 7].map((value) => ({ value: String(value), label: String(value) }));
export const BLANK_POOL = { name: "", count: "2", cpus: "2", memory: "4GiB", disk: "20GiB" };

type PoolValues = typeof BLANK_POOL;

export function sizeOf({ count, cpus, memory, disk }: PoolValues) {
  return {
    count: read.count(count),
    cpus: read.count(cpus),
    memoryBytes: read.size(memory),
    diskSizeBytes: read.size(disk),
  };
}

export function SizeFields({ pool, change }: { pool: PoolValues; change: (part: Partial<PoolValues>) => void }) {
  return (
    <>
      <CountField label="CPUs" required value={pool.cpus} onChange={(cpus) => change({ cpus })} />
      <SizeField label="Memory" required value={pool.memory} onChange={(memory) => change({ memory })} />
      <SizeField label="Disk" required value={pool.disk} onChange={(disk) => change({ disk })} />
    </>
  );
}

export function ImageField({
  project,
  ...props
}: {
  project: string | undefined;
  value: string;
  onChange: (value: string) => void;
}) {
  const images = useReadAll(ImageService.method.listImages, {}, (page) => page.images).data;
  return (
    <SelectField
      label="Node image"
      required
      hint="With cloud-init, kubeadm and containerd. It decides the version of Kubernetes."
      options={named(namesOf(usableIn(project, images)))}
      {...props}
    />
  );
}

export function CreateCluster({ onClose }: Closable) {
  const [, navigate] = useLocation();
  const project = useFirstProject("network.create");
  const { values, bind, set } = useFields({
    name: "",
    project,
    image: "",
    control: { ...BLANK_POOL, count: "3" },
    workers: [{ ...BLANK_POOL, name: "workers" }],
    storageClass: "",
    cloudController: true,
    nodeExporter: false,
    sshKeys: "",
  });
  const changeControl = (part: Partial<PoolValues>) => set("control", { ...values.control, ...part });
  return (
    <ChangeForm
      wide
      title="Create a Kubernetes cluster"
      submit="Create"
      done={`Creating the cluster ${values.name}`}
      method={GuestClusterService.method.createGuestCluster}
      request={() => ({
        project: values.project,
        name: read.name(values.name),
        spec: {
          image: read.text(values.image),
          controlPlane: sizeOf(values.control),
          workers: values.workers.map((pool) => ({ name: read.name(pool.name), ...sizeOf(pool) })),
          storageClasses: read.list(values.storageClass),
          cloudController: values.cloudController,
          nodeExporter: values.nodeExporter,
          sshKeys: values.sshKeys
            .split("\n")
            .map((key) => key.trim())
            .filter(Boolean),
        },
      })}
      after={() => navigate(path("kube", values.project, values.name))}
      onClose={onClose}
    >
      <FieldRow>
        <NameField
          error={values.name.length > 32 ? "Use at most 32 characters." : nameError(values.name)}
          {...bind("name")}
        />
        <ProjectField right="network.create" {...bind("project")} />
      </FieldRow>
      <ImageField project={values.project} {...bind("image")} />
      <fieldset className="field">
        <legend>Control plane</legend>
        <div className="repeated-item">
          <div>
            <FieldRow>
              <SelectField
                label="Nodes"
                options={CONTROL_PLANE_COUNTS}
                value={values.control.count}
                onChange={(count) => changeControl({ count })}
              />
              <SizeFields pool={values.control} change={changeControl} />
            </FieldRow>
          </div>
        </div>
      </fieldset>
      <Repeated
        label="Workers"
        noun="pool"
        blank={BLANK_POOL}
        hint={values.workers.length === 0 && "Without workers, pods run on the control plane."}
        {...bind("workers")}
      >
        {(pool, change) => (
          <FieldRow>
            <NameField label="Pool" value={pool.name} onChange={(name) => change({ name })} />
            <CountField label="Nodes" required value={pool.count} onChange={(count) => change({ count })} />
            <SizeFields pool={pool} change={change} />
          </FieldRow>
        )}
      </Repeated>
      <ClassField unset="No persistent volumes" {...bind("storageClass")} />
      <CheckField label="Services of the type LoadBalancer get load balancers of Berth" {...bind("cloudController")} />
      <CheckField label="Install Prometheus's node-exporter" {...bind("nodeExporter")} />
      <TextArea label="Public SSH keys" rows={2} hint="For the nodes, one on each line." {...bind("sshKeys")} />
    </ChangeForm>
  );
}
