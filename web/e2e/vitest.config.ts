// The tests in a browser. They need `npm run build` and Berth's programs; `./x test` and `./x soak web` provide both.
import { defineConfig } from "vitest/config";

export default defineConfig({
  test: {
    // Files that end in `.soak.ts` take too long for each push.
    include: [process.env.BERTH_SOAK ? "e2e/**/*.soak.ts" : "e2e/**/*.test.ts"],
    // Each file has a cluster and a browser of its own.
    fileParallelism: false,
    testTimeout: 600_000,
    hookTimeout: 300_000,
    expect: { poll: { timeout: 60_000, interval: 200 } },
  },
});
