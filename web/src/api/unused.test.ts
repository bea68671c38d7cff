// What the API can do and the console cannot. A new call needs a page, or a reason here.
import type { DescService } from "@bufbuild/protobuf";
import { expect, test } from "vitest";

/** By reason: calls, or whole services. */
const UNUSED: Record<string, string[]> = {
  "only controllers and hosts call it": [
    "AgentService",
    "DirectoryService",
    "HostAccessService",
    "HostControlService",
    "HostStorageService",
    "HostSystemService",
    "HostTransferService",
    "HostUsageService",
    "PeerService",
  ],
  "a browser has a session, not a certificate": ["CertificateService"],
  "a session may not call it": ["SessionService.createLoginLink"],
  "a browser cannot stream requests; consoles use a WebSocket": ["AccessService.attach"],
  "a browser cannot stream requests; updates come from a channel": ["SystemService.installUpdate"],
  "BrowseService answers the same, for any size of cluster": [
    "HostService.listHosts",
    "PlacementService.getSurvival",
    "VmService.listVms",
    "VmService.watchVms",
  ],
  "another answer has the whole object": [
    "DrainService.getDisruptionBudget",
    "FailoverService.getBmc",
    "InstanceTypeService.getInstanceType",
    "MigrationService.getMigrationPolicy",
    "PreferenceService.getPreference",
  ],
  "it names a file that was put on a host with a shell": ["ImageService.createImage"],
  "the command line follows installUpdate with it; UpdateService has the versions": ["SystemService.getSystem"],
  "the command line calls it while it exports": ["ManifestService.listKubernetesObjects"],
};

const generated = import.meta.glob<Record<string, { kind?: string }>>("../gen/**/*.ts", { eager: true });
const sources = import.meta.glob<string>(["../**/*.{ts,tsx}", "!../gen/**", "!**/*.test.ts"], {
  eager: true,
  query: "?raw",
  import: "default",
});

function callsIn(source: string): string[] {
  const uses = source.matchAll(/(?:const \{([^{}]*)\} =\s*)?\b(\w+Service)\.method(?:\.(\w+))?/g);
  return [...uses].flatMap(([, several = "", service, one]) =>
    (one ?? several).split(",").map((name) => `${service}.${name.trim()}`),
  );
}

test("each call of the API has a page or a reason", () => {
  const calls = Object.values(generated)
    .flatMap((module) => Object.values(module))
    .filter((exported): exported is DescService => exported.kind === "service")
    .flatMap(({ name, methods }) => methods.map(({ localName }) => `${name}.${localName}`));
  const used = new Set(Object.values(sources).flatMap(callsIn));
  const listed = Object.values(UNUSED)
    .flat()
    .flatMap((entry) => (entry.includes(".") ? entry : calls.filter((call) => call.startsWith(`${entry}.`))));
  expect(calls.filter((call) => !used.has(call)).toSorted()).toEqual(listed.toSorted());
});
