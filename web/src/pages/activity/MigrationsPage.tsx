import { useParams } from "wouter";

import { useCan } from "@/api";
import { Page } from "@/ui";

import { Budgets, NewBudgetButton } from "./Budgets";
import { MigrationPolicies, NewPolicyButton } from "./MigrationPolicies";
import { Migrations } from "./Migrations";
import { Rebalancing } from "./Rebalancing";

export default function MigrationsPage() {
  const { tab } = useParams();
  const can = useCan();
  return (
    <Page
      fill={tab !== "rebalancing"}
      title="Migrations"
      subtitle="Moves of running VMs to other hosts."
      actions={tab === "budgets" ? <NewBudgetButton /> : tab === "policies" && <NewPolicyButton />}
      tabs={[
        { label: "Migrations", href: "/migrations" },
        can("host.read", "") && { label: "Rebalancing and limits", href: "/migrations/rebalancing" },
        can("host.read", "") && { label: "Policies", href: "/migrations/policies" },
        { label: "Disruption budgets", href: "/migrations/budgets" },
      ]}
    >
      {tab === "rebalancing" ? (
        <Rebalancing />
      ) : tab === "budgets" ? (
        <Budgets />
      ) : tab === "policies" ? (
        <MigrationPolicies />
      ) : (
        <Migrations />
      )}
    </Page>
  );
}
