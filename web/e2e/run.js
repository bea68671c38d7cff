// Runs the function `main` of a TypeScript file: node e2e/run.js FILE [ARGUMENT...]
// Node.js cannot load it itself, because the generated client of the API has enums.
import { resolve } from "node:path";

import { runnerImport } from "vite";

const [file, ...rest] = process.argv.slice(2);
const { module } = await runnerImport(resolve(file));
await module.main(rest);
