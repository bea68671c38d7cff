import { Plus } from "lucide-react";
import { useLocation } from "wouter";

import { call, useAction, useCan, useRead, writeTo } from "@/api";
import { PoolService, type StorageClass, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { bytes, count } from "@/lib/format";
import { path } from "@/lib/paths";
import { Badge, Button, CheckField, FieldRow, Page, SelectField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, named, NameField, namesOf, SizeField } from "../shared/fields";
import { Listing, nameColumn, numberColumn, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { CreatePool, holdsBackups, kindOf, PoolBadge, SpaceMeter, usePoolActions } from "./pools";

function Pools() {
  const query = useRead(PoolService.method.listPools, {});
  return (
    <Listing
      label="Pools"
      query={{ ...query, data: query.data?.pools }}
      keywords={(pool) => `${kindOf(pool)} ${pool.spec?.location}`}
      columns={[
        nameColumn((pool: StoragePool) => path("pools", pool.meta?.name)),
        {
          key: "state",
          header: "Ready",
          width: 150,
          cell: (pool) => <PoolBadge pool={pool} />,
          sort: (pool) => pool.readyHosts,
        },
        textColumn("Kind", kindOf, { grow: 1.6 }),
        textColumn("Location", (pool: StoragePool) => pool.spec?.location ?? "", { grow: 2, optional: true }),
        { key: "used", header: "Used", grow: 2, cell: (pool) => <SpaceMeter space={pool.space} /> },
        numberColumn("Booked", (pool: StoragePool) => pool.space?.bookedBytes, bytes),
      ]}
      rowActions={usePoolActions()}
      empty="No pools"
    />
  );
}

function CreateClass({ onClose }: Closable) {
  const pools = useRead(PoolService.method.listPools, {}).data?.pools.filter((pool) => !holdsBackups(pool));
  const { values, bind } = useFields({ name: "", pool: "", isDefault: false, maxSize: "", iops: "", bandwidth: "" });
  return (
    <ChangeForm
      title="Create a storage class"
      submit="Create"
      done={`Created the class ${values.name}`}
      method={PoolService.method.createStorageClass}
      request={() => ({
        name: read.name(values.name),
        spec: {
          pool: read.text(values.pool),
          isDefault: values.isDefault,
          maxSizeBytes: read.optional(read.size, values.maxSize),
          iopsLimit: read.optional(read.bigCount, values.iops),
          bandwidthLimitBytes: read.optional(read.size, values.bandwidth),
        },
      })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField {...bind("name")} />
        <SelectField label="Pool" required options={named(namesOf(pools))} {...bind("pool")} />
      </FieldRow>
      <FieldRow>
        <SizeField label="Largest volume" placeholder="No limit" {...bind("maxSize")} />
        <CountField label="Operations per second" placeholder="No limit" {...bind("iops")} />
        <SizeField label="Bytes per second" placeholder="No limit" {...bind("bandwidth")} />
      </FieldRow>
      <CheckField label="Default for disks that name no class" {...bind("isDefault")} />
    </ChangeForm>
  );
}

function DeleteClass({ row: { meta }, onClose }: Closable & { row: StorageClass }) {
  return (
    <ConfirmChange
      title={`Delete the class ${meta?.name}?`}
      action="Delete"
      done={`Deleted the class ${meta?.name}`}
      method={PoolService.method.deleteStorageClass}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "" })}
      loses={["The name and its limits for new volumes. Existing volumes stay where they are."]}
      onClose={onClose}
    />
  );
}

function Classes() {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const query = useRead(PoolService.method.listStorageClasses, {});
  const setDefault = ({ meta }: StorageClass, isDefault: boolean) =>
    run(`${meta?.name} is ${isDefault ? "now" : "no longer"} the default`, () =>
      call(PoolService.method.updateStorageClass, { write: writeTo(meta), name: meta?.name ?? "", isDefault }),
    );
  return (
    <Listing
      label="Storage classes"
      query={{ ...query, data: query.data?.storageClasses }}
      columns={[
        nameColumn(),
        {
          key: "role",
          header: "Role",
          cell: (row) =>
            row.spec?.isDefault ? (
              <Badge tone="info">Default</Badge>
            ) : (
              row.implicit && <span className="muted">The pool itself</span>
            ),
        },
        textColumn("Pool", (row: StorageClass) => row.spec?.pool ?? ""),
        numberColumn("Largest volume", (row: StorageClass) => row.spec?.maxSizeBytes, bytes, { width: 140 }),
        numberColumn("Operations/s", (row: StorageClass) => row.spec?.iopsLimit, count, { width: 130 }),
        numberColumn("Bytes/s", (row: StorageClass) => row.spec?.bandwidthLimitBytes, bytes),
      ]}
      rowActions={(row) =>
        can("catalog.update", "") && !row.implicit
          ? [
              {
                label: row.spec?.isDefault ? "End being the default" : "Make it the default",
                onSelect: () => setDefault(row, !row.spec?.isDefault),
              },
              { label: "Delete…", danger: true, onSelect: opener(DeleteClass, { row }) },
            ]
          : []
      }
      empty="No storage classes"
    />
  );
}

export default function PoolsPage() {
  const showsClasses = useLocation()[0].startsWith("/storage-classes");
  const [can, opener] = [useCan(), useOpener()];
  const create = showsClasses
    ? can("catalog.update", "") && (
        <Button variant="primary" icon={Plus} onClick={opener(CreateClass, {})}>
          Create class
        </Button>
      )
    : can("cluster.update", "") && (
        <Button variant="primary" icon={Plus} onClick={opener(CreatePool, {})}>
          Create pool
        </Button>
      );
  return (
    <Page
      fill
      title="Pools"
      subtitle="Where disks and backups are stored. Users choose a pool by its class."
      actions={create}
      tabs={[
        { label: "Pools", href: "/pools" },
        { label: "Storage classes", href: "/storage-classes" },
      ]}
    >
      {showsClasses ? <Classes /> : <Pools />}
    </Page>
  );
}
