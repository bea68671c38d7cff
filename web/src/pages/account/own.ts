import { call, useRead, useSession } from "@/api";
import { AccountService } from "@/gen/berth/v1/account_pb";

/** The caller's account, which does not exist in a cluster without accounts. */
export function useOwnAccount() {
  const name = useSession().account;
  const query = useRead(AccountService.method.listAccounts, { text: name });
  const account = query.data?.accounts.find(({ meta }) => meta?.name === name);
  return { name, query, account, logins: account?.logins };
}

/** Logins belong to an account, and the first one must be that of its creator. */
export async function createIfFirst(name: string): Promise<void> {
  if ((await call(AccountService.method.whoAmI, {})).accountsDecide) return;
  await call(AccountService.method.createAccount, { name, grants: [{ role: "cluster-admin" }] });
}
