// A certificate authority for one test cluster. All its certificates have the same key, which saves a thousand calls.
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { run } from "./programs";

export const CLUSTER = "example";

export interface Keys {
  ca: string;
  key: string;
  sealingKey: string;
  certificate(name: string): string;
  /** Returns the path of the certificate. */
  issue(role: "controller" | "host" | "operator", name: string): Promise<string>;
}

/** `address` is the IP address of the controllers. One whose certificate lacked its name would replace the shared key. */
export async function makeKeys(dir: string, address: string): Promise<Keys> {
  const [ca, caKey, key, sealingKey] = [
    join(dir, "ca.pem"),
    join(dir, "ca-key.pem"),
    join(dir, "key.pem"),
    join(dir, "sealing.key"),
  ];
  const certificate = (name: string) => join(dir, `${name}.pem`);
  for (const file of [caKey, key]) {
    await run("openssl", ["genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", file]);
  }
  const request = ["req", "-x509", "-new", "-days", "365"];
  await run("openssl", [...request, "-key", caKey, "-subj", `/O=${CLUSTER}/CN=${CLUSTER}`, "-out", ca]);
  writeFileSync(sealingKey, `berth-sealing-key v1\n${randomBytes(32).toString("hex")}\n`, { mode: 0o600 });
  const issue: Keys["issue"] = async (role, name) => {
    const extensions = [
      "basicConstraints=critical,CA:FALSE",
      "extendedKeyUsage=serverAuth,clientAuth",
      `subjectAltName=URI:berth://${CLUSTER}/${role}/${name}${role === "controller" ? `,IP:${address},DNS:localhost` : ""}`,
    ].flatMap((extension) => ["-addext", extension]);
    const subject = ["-key", key, "-subj", `/CN=${name}`, "-out", certificate(name)];
    await run("openssl", [...request, "-CA", ca, "-CAkey", caKey, ...subject, ...extensions]);
    return certificate(name);
  };
  return { ca, key, sealingKey, certificate, issue };
}
