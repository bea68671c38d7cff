import { Plus } from "lucide-react";
import { useParams } from "wouter";

import { useCan, useRead } from "@/api";
import { AccountService } from "@/gen/berth/v1/account_pb";
import { Button, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { Accounts, CreateAccount } from "./Accounts";
import { RoleForm, Roles } from "./Roles";
import { SingleSignOn } from "./SingleSignOn";
import { CreateToken, Tokens } from "./Tokens";

export default function AccountsPage() {
  const { tab } = useParams();
  const [can, opener] = [useCan(), useOpener()];
  const isFirst = useRead(AccountService.method.listAccounts, { pageSize: 1 }).data?.accounts.length === 0;
  const mayChange = can("account.update", "");
  const button = (noun: string, onClick: () => void) => (
    <Button variant="primary" icon={Plus} onClick={onClick}>
      Create {noun}
    </Button>
  );
  const createAccount = mayChange && button("account", opener(CreateAccount, { isFirst }));
  const parts = () => {
    if (tab === "roles") return { content: <Roles />, create: mayChange && button("role", opener(RoleForm, {})) };
    // A token acts as an account, so that comes first.
    if (tab === "tokens")
      return { content: <Tokens />, create: isFirst ? createAccount : button("token", opener(CreateToken, {})) };
    if (tab === "single-sign-on") return { content: <SingleSignOn /> };
    return { content: <Accounts create={createAccount} />, create: createAccount };
  };
  const { content, create } = parts();
  return (
    <Page
      fill={tab !== "single-sign-on"}
      title="Accounts"
      subtitle="The people and programs that may use the cluster."
      actions={create}
      tabs={[
        { label: "Accounts", href: "/accounts" },
        { label: "Roles", href: "/accounts/roles" },
        { label: "Tokens", href: "/accounts/tokens" },
        can("cluster.update", "") && { label: "Single sign-on", href: "/accounts/single-sign-on" },
      ]}
    >
      {content}
    </Page>
  );
}
