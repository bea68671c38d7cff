import { expect, onTestFinished, test } from "vitest";

import { auditPages } from "./support/audit";
import { launch, logIn } from "./support/browser";
import { startShowcase } from "./support/showcase";

test("no page has a serious finding or logs an error", async () => {
  const [cluster, browser] = await Promise.all([startShowcase(), launch()]);
  onTestFinished(() => cluster.stop());
  onTestFinished(() => browser.close());
  // Long lists have fewer rows in a low window, and axe needs most of its time for those.
  const tab = await logIn(browser, await cluster.loginLink(), { viewport: { width: 1280, height: 480 } });
  expect(await auditPages(tab)).toEqual({ faults: [], missed: [] });
});
