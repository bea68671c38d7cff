import { toJsonString } from "@bufbuild/protobuf";
import { Cloud, Upload } from "lucide-react";
import { useLocation, useSearchParams } from "wouter";

import { ApiError, perform, step, useCan, useProjects, useRead, useReadAll, useSubmit } from "@/api";
import { type Image, ImageService } from "@/gen/berth/v1/image_pb";
import { InstanceTypeService, PreferenceService } from "@/gen/berth/v1/instancetype_pb";
import { Protection } from "@/gen/berth/v1/mobility_pb";
import { PlacementService } from "@/gen/berth/v1/placement_pb";
import { DomainKind } from "@/gen/berth/v1/rules_pb";
import { type CreateVmRequest, CreateVmRequestSchema, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, sentence, sizeInput } from "@/lib/format";
import { useSettled } from "@/lib/hooks";
import { vmPath } from "@/lib/paths";
import {
  Button,
  Card,
  CheckField,
  ChoiceField,
  Equivalent,
  ErrorNotice,
  ErrorState,
  FieldRow,
  type Fields,
  LinkButton,
  Loaded,
  Notice,
  Page,
  Row,
  Segmented,
  SelectField,
  Stack,
  TextArea,
  TextField,
} from "@/ui";

import { JobProgress } from "../activity/jobs";
import { CloudImage } from "../images/CloudImage";
import { UploadImage } from "../images/dialogs";
import { kindOf, mayBe } from "../images/kind";
import { isTemporary, ownerOf, usableIn } from "../images/owner";
import { isImporting } from "../images/status";
import { useOpener } from "../shared/Change";
import { useFirstProject } from "../shared/fields";
import { errorsOf, NEW_VM, type NewVm, NO_NETWORK, requestOf, takesLogin } from "./createForm";
import { ClassField, NetworkField } from "./fields";
import { useFirstSize } from "./firstSize";
import { FIRMWARES, SYSTEMS } from "./options";
import { Forecast } from "./Placement";
import { planError } from "./planError";
import { useEntered } from "./useEntered";
import { byName, PROTECTIONS, RUN_STRATEGIES, TEMPLATES } from "./vm";
import "./vms.css";

export default function CreateVmPage() {
  const can = useCan();
  return (
    <Page title="Create a VM" crumbs={[{ label: "Virtual machines", href: "/vms" }]}>
      {can("vm.create") ? <Form /> : <ErrorState error={ApiError.lacksRight("vm.create")} />}
    </Page>
  );
}

/** What the user has entered, over defaults that suit the cluster and the other fields. */
function useNewVm(images: readonly Image[]) {
  const [params] = useSearchParams();
  const { entered, fieldsOf } = useEntered<NewVm>();
  const linked = images.find(({ meta }) => meta?.name === params.get("image"));
  const firstProject = useFirstProject("vm.create") || "default";
  const project = entered.project ?? ((linked && ownerOf(linked)) || firstProject);
  const size = useFirstSize(project);

  const usable = usableIn(project, images).filter((image) => image === linked || !isTemporary(image));
  const ready = usable.filter(({ spec }) => spec);
  const first =
    ready.find(({ meta }) => meta?.name === entered.image) ?? linked ?? ready.find(mayBe("disk")) ?? ready[0];
  const source = entered.source ?? (first && kindOf(first) === "cd" ? "cd" : "image");
  const offered = usable.filter(mayBe(source === "cd" ? "cd" : "disk"));
  const image = entered.image
    ? offered.find(({ meta }) => meta?.name === entered.image)
    : (offered.find((one) => one === linked) ?? offered.find((one) => one.spec && (source !== "cd" || kindOf(one))));
  const values = {
    ...NEW_VM,
    ...size,
    disk: source === "cd" ? "20GiB" : "",
    ...entered,
    project,
    source,
    image: image?.meta?.name ?? "",
  };
  return { form: fieldsOf(values), offered, request: size && image?.spec ? requestOf(values) : undefined };
}

function Form() {
  const projects = useProjects("vm.create");
  const [, navigate] = useLocation();
  const images = useReadAll(ImageService.method.listImages, { includeUnfinished: true }, (page) => page.images);
  const { form, offered, request } = useNewVm(images.data ?? []);
  const { name, project } = form.values;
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
                form.set("network", "default");
              }}
            />
            <TextField label="Labels" placeholder="app=web" error={section.errors.labels} {...form.bind("labels")} />
          </FieldRow>
        </Card>
        <Loaded query={images}>{() => <BootDisk {...section} images={offered} />}</Loaded>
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
  if (plan?.error) return <ErrorNotice error={planError(plan.error)} />;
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

function BootDisk({ form, errors, images }: SectionProps & { images: readonly Image[] }) {
  const [can, opener] = [useCan(), useOpener()];
  const { project, source } = form.values;
  const installs = source === "cd";
  const image = images.find(({ meta }) => meta?.name === form.values.image);
  const forThisVm = { project, after: (name: string) => form.set("image", name) };
  const mayImport = can("image.update", "") || can("volume.create", project);
  const chooseSource = (value: string) => {
    form.set("source", value);
    form.set("image", "");
  };
  return (
    <Card
      title="Boot disk"
      actions={<Segmented label="Source" options={SOURCES} value={source} onChange={chooseSource} />}
    >
      <Stack>
        <FieldRow>
          <SelectField
            label={installs ? "CD" : "Image"}
            options={byName(images)}
            hint={images.length === 0 && `There is none yet.${mayImport ? "" : " Ask an administrator for one."}`}
            error={image && !image.spec && sentence(image.importJob?.failure ?? "")}
            {...form.bind("image")}
          />
          <TextField
            label="Disk size"
            required={installs}
            placeholder={installs || !image?.spec ? "" : sizeInput(image.spec.virtualSizeBytes)}
            hint={installs ? "Of the blank disk to install onto." : "By default that of the image."}
            error={errors.disk}
            {...form.bind("disk")}
          />
          <ClassField {...form.bind("storageClass")} />
        </FieldRow>
        {image && isImporting(image) && <JobProgress project="" uid={image.importJob?.meta?.uid} />}
        {mayImport && (
          <Row wrap>
            {!installs && (
              <Button small icon={Cloud} onClick={opener(CloudImage, forThisVm)}>
                Get a cloud image
              </Button>
            )}
            <Button small icon={Upload} onClick={opener(UploadImage, forThisVm)}>
              {installs ? "Upload an ISO file" : "Upload a disk"}
            </Button>
          </Row>
        )}
      </Stack>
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
  return (
    <Card title="Networking">
      <FieldRow>
        <NetworkField orNone label="Network" project={project} {...form.bind("network")} />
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

function Guest({ form, errors }: SectionProps) {
  const preferences = useRead(PreferenceService.method.listPreferences, {}).data?.preferences;
  return (
    <Card title="Guest">
      <Stack>
        {takesLogin(form.values) && (
          <>
            <FieldRow>
              <TextField label="User" placeholder="That of the image" error={errors.user} {...form.bind("user")} />
              <TextField
                label="Password"
                type="password"
                autoComplete="new-password"
                hint="For the console, and for SSH if you give no key."
                error={errors.password}
                {...form.bind("password")}
              />
            </FieldRow>
            <TextArea
              label="SSH public keys"
              rows={2}
              placeholder="ssh-ed25519 AAAA…"
              error={errors.sshKeys}
              {...form.bind("sshKeys")}
            />
          </>
        )}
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
        <CheckField
          label="The guest has no virtio drivers"
          hint="It gets SATA and an Intel NIC, which are slower. For Windows without a CD of drivers."
          {...form.bind("plainDevices")}
        />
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
