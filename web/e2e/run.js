// Runs the function `main` of a TypeScript file, which Node.js 20 cannot load itself: node e2e/run.js FILE [ARGUMENT...]
import { resolve } from "node:path";

import { runnerImport } from "vite";

const [file, ...rest] = process.argv.slice(2);
const { module } = await runnerImport(resolve(file));
await module.main(rest);
