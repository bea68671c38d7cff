import { expect, onTestFinished, test } from "vitest";

import { auditPages } from "./support/audit";
import { launch, logIn } from "./support/browser";
import { startShowcase } from "./support/showcase";

test("no dark page on a tablet has a serious finding", async () => {
  const [cluster, browser] = await Promise.all([startShowcase(), launch()]);
  onTestFinished(() => cluster.stop());
  onTestFinished(() => browser.close());
  const options = { colorScheme: "dark", viewport: { width: 820, height: 1100 } } as const;
  const tab = await logIn(browser, await cluster.loginLink(), options);
  expect(await auditPages(tab)).toEqual({ faults: [], missed: [] });
});
