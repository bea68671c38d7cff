import { call, useCan, useRead, useSession, writeTo } from "@/api";
import { LoginMethod, SessionService, type WebSession } from "@/gen/berth/v1/session_pb";
import { enumLabel } from "@/lib/format";
import { logOut } from "@/pages/login/login";
import { Badge, Button, type Column, Confirm, Loaded, None, Page, Row, Table, Time, useDialog } from "@/ui";

function loginMethod({ method, apiToken }: WebSession): string {
  if (method === LoginMethod.TOKEN) return `API token ${apiToken}`;
  return method === LoginMethod.SINGLE_SIGN_ON ? "Single sign-on" : enumLabel(LoginMethod, method);
}

export default function SessionsPage() {
  const query = useRead(SessionService.method.listSessions, {});
  const { account } = useSession();
  const can = useCan();
  const dialog = useDialog();

  const end = ({ meta, account: owner, address }: WebSession) =>
    dialog.open((close) => (
      <Confirm
        title={`End the session of ${owner}?`}
        action="End session"
        done="The session has ended."
        onClose={close}
        onConfirm={() => call(SessionService.method.endSession, { name: meta?.name, write: writeTo(meta) })}
      >
        The browser at {address} is logged out at once. Its open consoles close, and its uploads stop.
      </Confirm>
    ));

  const columns: Column<WebSession>[] = [
    {
      key: "account",
      header: "Account",
      grow: 1.4,
      sort: (session) => session.account,
      cell: (session) => (
        <Row>
          <strong>{session.account}</strong>
          {session.current && <Badge tone="info">This browser</Badge>}
        </Row>
      ),
    },
    { key: "method", header: "Logged in with", optional: true, cell: loginMethod },
    { key: "browser", header: "Browser", cell: ({ browser }) => browser || <None /> },
    { key: "address", header: "Address", cell: ({ address }) => <span className="mono">{address}</span> },
    {
      key: "since",
      header: "Started",
      width: 110,
      sort: ({ meta }) => meta?.createdAtMs ?? 0,
      cell: ({ meta }) => <Time ms={meta?.createdAtMs} />,
    },
    {
      key: "expires",
      header: "Expires",
      width: 110,
      optional: true,
      cell: ({ expiresAtMs }) => <Time ms={expiresAtMs} />,
    },
    {
      key: "Actions",
      header: "",
      width: 124,
      align: "end",
      cell: (session) =>
        (session.account === account || can("account.update", "")) && (
          <Button small onClick={() => (session.current ? void logOut() : end(session))}>
            {session.current ? "Log out" : "End session"}
          </Button>
        ),
    },
  ];

  return (
    <Page fill title="Sessions" subtitle="Browsers that are logged in. End one that you do not recognise.">
      <Loaded query={query}>
        {({ sessions }) => (
          <Table fill label="Sessions" columns={columns} rows={sessions} rowKey={({ meta }) => meta?.uid ?? ""} />
        )}
      </Loaded>
    </Page>
  );
}
