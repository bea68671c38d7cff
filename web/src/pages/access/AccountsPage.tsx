import { Plus } from "lucide-react";
import { useParams } from "wouter";

import { useCan, useRead } from "@/api";
import { AccountService } from "@/gen/berth/v1/account_pb";
import { Button, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { Accounts, CreateAccount } from "./Accounts";
import { RoleForm, Roles } from "./Roles";
import { Tokens } from "./Tokens";

export default function AccountsPage() {
  const { tab } = useParams();
  const [can, opener] = [useCan(), useOpener()];
  const isFirst = useRead(AccountService.method.listAccounts, {}).data?.accounts.length === 0;
  const create = can("account.update", "") && tab !== "tokens" && (
    <Button
      variant="primary"
      icon={Plus}
      onClick={tab === "roles" ? opener(RoleForm, {}) : opener(CreateAccount, { isFirst })}
    >
      Create {tab === "roles" ? "role" : "account"}
    </Button>
  );
  return (
    <Page
      fill
      title="Accounts"
      subtitle="The people and programs that may use the cluster."
      actions={create}
      tabs={[
        { label: "Accounts", href: "/accounts" },
        { label: "Roles", href: "/accounts/roles" },
        { label: "Tokens", href: "/accounts/tokens" },
      ]}
    >
      {tab === "roles" ? <Roles /> : tab === "tokens" ? <Tokens /> : <Accounts create={create} />}
    </Page>
  );
}
