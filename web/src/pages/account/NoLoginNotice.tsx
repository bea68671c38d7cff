import { useRead } from "@/api";
import { LoginMethod, LoginService, SessionService } from "@/gen/berth/v1/session_pb";
import { LinkButton, Notice } from "@/ui";

import { useOwnAccount } from "./own";

/** For a user who came by a link, and could not come back without another. */
export function NoLoginNotice() {
  const { query, logins } = useOwnAccount();
  const input = query.data && !logins ? {} : undefined;
  const hasPasswords = useRead(LoginService.method.getLoginOptions, input).data?.passwords;
  const method = useRead(SessionService.method.listSessions, input).data?.sessions.find(
    ({ current }) => current,
  )?.method;
  if (!hasPasswords || (method !== LoginMethod.LINK && method !== LoginMethod.INVITATION)) return null;
  return (
    <Notice
      action={
        <LinkButton small href="/account">
          My account
        </LinkButton>
      }
    >
      Set a password or a passkey now, so that you can log in without a link.
    </Notice>
  );
}
