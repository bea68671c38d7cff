import { toJsonString } from "@bufbuild/protobuf";
import { Disc } from "lucide-react";
import { useLocation, useSearchParams } from "wouter";

import { ApiError, perform, step, useCan, useProject, useProjects, useRead, useReadAll, useSubmit } from "@/api";
import { Firmware, GuestSystem } from "@/gen/berth/v1/guest_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { InstanceTypeService, PreferenceService } from "@/gen/berth/v1/instancetype_pb";
import { Protection } from "@/gen/berth/v1/mobility_pb";
import { NetworkService } from "@/gen/berth/v1/network_pb";
import { PlacementService } from "@/gen/berth/v1/placement_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { DomainKind } from "@/gen/berth/v1/rules_pb";
import { type CreateVmRequest, CreateVmRequestSchema, Performance, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, sentence, sizeInput } from "@/lib/format";
import { useSettled } from "@/lib/hooks";
import { vmPath } from "@/lib/paths";
import {
  Button,
  Card,
  CheckField,
  ChoiceField,
  Empty,
  Equivalent,
  ErrorNotice,
  ErrorState,
  FieldRow,
  type Fields,
  LinkButton,
  Loaded,
  Notice,
  Page,
  Segmented,
  SelectField,
  Stack,
  TextArea,
  TextField,
  useFields,
} from "@/ui";

import { ownerOf } from "../images/owner";
import { errorsOf, NEW_VM, type NewVm, NO_NETWORK, requestOf } from "./createForm";
import { Forecast } from "./Placement";
import { byName, PROTECTIONS, RUN_STRATEGIES, TEMPLATES } from "./vm";
import "./vms.css";

interface ImageChoice {
  name: string;
  size: bigint;
  /** Empty for an image of the cluster. */
  owner: string;
}

export default function CreateVmPage() {
  const can = useCan();
  const images = useReadAll(ImageService.method.listImages, {}, (page) =>
    page.images.flatMap(({ meta, spec }) =>
      meta && spec ? [{ name: meta.name, size: spec.virtualSizeBytes, owner: ownerOf({ meta }) }] : [],
    ),
  );
  const importImage = (can("image.update", "") || can("volume.create")) && (
    <LinkButton href="/images" variant="primary">
      Go to images
    </LinkButton>
  );
  const content = (choices: ImageChoice[]) =>
    choices.length > 0 ? (
      <Form images={choices} />
    ) : (
      <Empty icon={Disc} title="There is no image yet" action={importImage}>
        A VM needs a disk image or an installation CD.{" "}
        {importImage ? "Import one first." : "Ask an administrator to import one."}
      </Empty>
    );
  return (
    <Page title="Create a VM" crumbs={[{ label: "Virtual machines", href: "/vms" }]}>
      {can("vm.create") ? (
        <Loaded query={images}>{content}</Loaded>
      ) : (
        <ErrorState error={ApiError.lacksRight("vm.create")} />
      )}
    </Page>
  );
}

function Form({ images }: { images: readonly ImageChoice[] }) {
  const chosenProject = useProject();
  const projects = useProjects("vm.create");
  const [params] = useSearchParams();
  const [, navigate] = useLocation();
  const imagesOf = (project: string) => images.filter(({ owner }) => owner === "" || owner === project);
  const form = useFields<NewVm>(() => {
    const owner = images.find(({ name }) => name === params.get("image"))?.owner ?? "";
    const project =
      [owner, chosenProject, "default"].find((name) => projects.includes(name)) ?? projects[0] ?? "default";
    return { ...NEW_VM, project, image: params.get("image") ?? imagesOf(project)[0]?.name ?? "" };
  });
  const { name, project } = form.values;
  const request = requestOf(form.values);
  const steps = request && name ? [step(VmService.method.createVm, request)] : [];
  const { formRef, ...submit } = useSubmit(async () => {
    await perform(steps);
    navigate(vmPath(project, name));
  });
  const section = { form, errors: errorsOf(form.values) };

  return (
    <form
      ref={formRef}
      className="create"
      onSubmit={(event) => {
        event.preventDefault();
        if (steps.length > 0) submit.run();
      }}
    >
      <Stack>
        <Card>
          <FieldRow>
            <TextField required label="Name" placeholder="web-1" error={section.errors.name} {...form.bind("name")} />
            <SelectField
              label="Project"
              options={(projects.length > 0 ? projects : [project]).map((value) => ({ value, label: value }))}
              value={project}
              onChange={(value) => {
                form.set("project", value);
                form.set("network", "");
                const usable = imagesOf(value).map((image) => image.name);
                if (!usable.includes(form.values.image)) form.set("image", usable[0] ?? "");
              }}
            />
            <TextField label="Labels" placeholder="app=web" error={section.errors.labels} {...form.bind("labels")} />
          </FieldRow>
        </Card>
        <BootDisk {...section} images={imagesOf(project)} />
        <Size {...section} />
        <Network {...section} />
        <Guest {...section} />
        <Rules {...section} />
      </Stack>
      <div className="create-side">
        <Card title="Where it would run">
          <Stack>
            <LivePlacement request={request} />
            <ErrorNotice error={submit.error} />
            <div className="create-buttons">
              <LinkButton href="/vms">Cancel</LinkButton>
              <Button type="submit" variant="primary" busy={submit.busy} disabled={!request}>
                Create VM
              </Button>
            </div>
          </Stack>
        </Card>
        <Card>
          <Equivalent open steps={steps} />
        </Card>
      </div>
    </form>
  );
}

/** The answer of the real planner, for the form as it is now. */
function LivePlacement({ request }: { request: CreateVmRequest | undefined }) {
  // The name decides nothing, so the answer need not wait for it.
  const named = request && { ...request, name: request.name || "name-not-chosen-yet" };
  const settled = useSettled(named, named ? toJsonString(CreateVmRequestSchema, named) : "", 200);
  const query = useRead(PlacementService.method.planVms, settled && { vms: [settled] }, {
    keepPrevious: true,
    forget: true,
  });
  const plan = query.data?.vms[0];
  if (!request) return <p className="muted">Complete the form to see it.</p>;
  if (query.error) return <ErrorNotice error={query.error} />;
  if (plan?.error) {
    // The form begins with High, so this is the first thing that users of hosts without hugepages see.
    const lacksPages = request.spec?.performance === Performance.HIGH && plan.error.message.includes("hugepages");
    const hint = lacksPages
      ? "choose the performance Standard, which needs no hugepages, or less memory"
      : plan.error.hint;
    return <ErrorNotice error={new ApiError(plan.error.message, { code: plan.error.code, hint })} />;
  }
  if (!plan?.explanation) return <p className="muted">Asking the planner…</p>;
  return (
    <div className="form" aria-live="polite">
      <Forecast explanation={plan.explanation} />
      {plan.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {sentence(warning)}
        </Notice>
      ))}
    </div>
  );
}

interface SectionProps {
  form: Fields<NewVm>;
  errors: ReturnType<typeof errorsOf>;
}

const SOURCES = [
  { value: "image", label: "From an image" },
  { value: "cd", label: "Install from a CD" },
];

function BootDisk({ form, errors, images }: SectionProps & { images: readonly ImageChoice[] }) {
  const classes = useRead(PoolService.method.listStorageClasses, {}, { watch: false }).data?.storageClasses;
  const installs = form.values.source === "cd";
  const image = images.find(({ name }) => name === form.values.image);
  return (
    <Card title="Boot disk" actions={<Segmented label="Source" options={SOURCES} {...form.bind("source")} />}>
      <FieldRow>
        <SelectField
          label={installs ? "CD" : "Image"}
          options={images.map(({ name }) => ({ value: name, label: name }))}
          {...form.bind("image")}
        />
        <TextField
          label="Disk size"
          required={installs}
          placeholder={installs || !image ? "" : sizeInput(image.size)}
          hint={installs ? "Of the blank disk, such as 40GiB." : "By default that of the image."}
          error={errors.disk}
          {...form.bind("disk")}
        />
        <SelectField
          label="Storage class"
          options={[{ value: "", label: "Default" }, ...byName(classes)]}
          {...form.bind("storageClass")}
        />
      </FieldRow>
    </Card>
  );
}

function Size({ form, errors }: SectionProps) {
  const types = useRead(InstanceTypeService.method.listInstanceTypes, {}).data?.instanceTypes ?? [];
  const type = types.find(({ meta }) => meta?.name === form.values.instanceType);
  const options = types
    .toSorted((a, b) => a.cpus - b.cpus || Number(a.memoryBytes - b.memoryBytes))
    .map(({ meta, cpus, memoryBytes }) => ({
      value: meta?.name ?? "",
      label: `${meta?.name} (${cpus} CPU, ${bytes(memoryBytes)})`,
    }));
  return (
    <Card title="Size">
      <Stack>
        <FieldRow>
          <SelectField
            label="Instance type"
            options={[{ value: "", label: "Custom" }, ...options]}
            {...form.bind("instanceType")}
          />
          <TextField
            label="CPUs"
            error={errors.cpus}
            {...form.bind("cpus")}
            {...(type && { disabled: true, value: String(type.cpus) })}
          />
          <TextField
            label="Memory"
            error={errors.memory}
            {...form.bind("memory")}
            {...(type && { disabled: true, value: sizeInput(type.memoryBytes) })}
          />
        </FieldRow>
        <ChoiceField label="Performance" options={TEMPLATES} {...form.bind("performance")} />
      </Stack>
    </Card>
  );
}

function Network({ form }: SectionProps) {
  const { project, network } = form.values;
  const networks = useReadAll(NetworkService.method.listNetworks, { project }, (page) => page.networks).data;
  const others = byName(networks).filter(({ value }) => value !== "default");
  return (
    <Card title="Networking">
      <FieldRow>
        <SelectField
          label="Network"
          options={[{ value: "", label: "default" }, ...others, { value: NO_NETWORK, label: "None" }]}
          {...form.bind("network")}
        />
        <TextField
          label="IPv4 address"
          placeholder="The next free one"
          disabled={network === NO_NETWORK}
          {...form.bind("address")}
        />
      </FieldRow>
    </Card>
  );
}

const SYSTEMS = [
  { value: GuestSystem.UNSPECIFIED, label: "Default (Linux)" },
  { value: GuestSystem.WINDOWS, label: "Windows" },
];

const FIRMWARES = [
  { value: Firmware.UNSPECIFIED, label: "Default" },
  { value: Firmware.BIOS, label: "BIOS" },
  { value: Firmware.UEFI, label: "UEFI" },
  { value: Firmware.SECURE_BOOT, label: "UEFI with Secure Boot" },
];

function Guest({ form, errors }: SectionProps) {
  const preferences = useRead(PreferenceService.method.listPreferences, {}).data?.preferences;
  return (
    <Card title="Guest">
      <Stack>
        <TextArea
          label="SSH public keys"
          rows={2}
          placeholder="ssh-ed25519 AAAA…"
          error={errors.sshKeys}
          {...form.bind("sshKeys")}
        />
        <TextArea
          label="User data"
          rows={3}
          placeholder="#cloud-config"
          hint="Read by cloud-init at the first boot. It is stored sealed, and cannot be shown again."
          error={errors.userData}
          {...form.bind("userData")}
        />
        <FieldRow>
          <SelectField
            label="Preference"
            options={[{ value: "", label: "None" }, ...byName(preferences)]}
            {...form.bind("preference")}
          />
          <SelectField label="System" options={SYSTEMS} {...form.bind("system")} />
          <SelectField label="Firmware" options={FIRMWARES} {...form.bind("firmware")} />
        </FieldRow>
        <CheckField label="Add a TPM 2.0" {...form.bind("tpm")} />
      </Stack>
    </Card>
  );
}

const SPREADS = [
  { value: DomainKind.UNSPECIFIED, label: "No rule" },
  { value: DomainKind.HOST, label: "Evenly over hosts" },
  { value: DomainKind.RACK, label: "Evenly over racks" },
  { value: DomainKind.ZONE, label: "Evenly over zones" },
];

function Rules({ form, errors }: SectionProps) {
  return (
    <Card title="Placement and availability">
      <Stack>
        <FieldRow>
          <TextField
            label="Only on hosts with"
            placeholder="disk=nvme"
            error={errors.hostLabels}
            {...form.bind("hostLabels")}
          />
          <SelectField
            label="Spread with VMs like it"
            options={SPREADS}
            error={errors.spread}
            {...form.bind("spread")}
          />
        </FieldRow>
        <FieldRow>
          <SelectField label="Run strategy" options={RUN_STRATEGIES} {...form.bind("runStrategy")} />
          <SelectField
            label="When its host dies"
            options={[{ value: Protection.UNSPECIFIED, label: "As the project says" }, ...PROTECTIONS]}
            {...form.bind("protection")}
          />
        </FieldRow>
      </Stack>
    </Card>
  );
}
