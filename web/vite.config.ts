import { appendFileSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { brotliCompressSync, constants, gzipSync } from "node:zlib";

import type { Plugin } from "vite";
import { defineConfig } from "vitest/config";

/** The controller sends these copies, so it never compresses anything itself. */
function precompress(): Plugin {
  return {
    name: "precompress",
    writeBundle({ dir = "dist" }) {
      for (const name of readdirSync(dir, { recursive: true, encoding: "utf8" })) {
        if (!/\.(js|css|html|svg)$/.test(name)) continue;
        const file = join(dir, name);
        const content = readFileSync(file);
        writeFileSync(`${file}.gz`, gzipSync(content, { level: 9 }));
        // The two highest levels take twenty times as long.
        writeFileSync(`${file}.br`, brotliCompressSync(content, { params: { [constants.BROTLI_PARAM_QUALITY]: 9 } }));
      }
    },
  };
}

const LICENSES = "licenses.txt";

/** Vite lists only packages with scripts, and only their main file of licences. This adds the rest. */
function furtherLicenses(): Plugin {
  const read = (file: string) => readFileSync(fileURLToPath(new URL(file, import.meta.url)), "utf8");
  const ofPackage = (file: string) => read(`node_modules/${file}`);
  const firstComment = (file: string) => {
    const comment = /^(\/\*[^]*?\*\/|(\/\/.*\n)+)/.exec(ofPackage(file))?.[0];
    if (!comment?.includes("Copyright")) throw new Error(`${file} no longer begins with its licence`);
    return comment;
  };
  return {
    name: "further-licenses",
    writeBundle({ dir = "dist" }) {
      const texts = {
        "The font Inter (OFL-1.1)": ofPackage("@fontsource-variable/inter/LICENSE"),
        "The font JetBrains Mono (OFL-1.1)": ofPackage("@fontsource-variable/jetbrains-mono/LICENSE"),
        "pako, in @novnc/novnc (MIT)": ofPackage("@novnc/novnc/vendor/pako/LICENSE"),
        "DES, in @novnc/novnc": firstComment("@novnc/novnc/core/crypto/des.js"),
        "Varints, in @bufbuild/protobuf (BSD-3-Clause)": firstComment("@bufbuild/protobuf/dist/esm/wire/varint.js"),
        "Sources of @novnc/novnc": "They are used unchanged, and are in the npm package of that name and version.",
        "MPL-2.0": ofPackage("@novnc/novnc/docs/LICENSE.MPL-2.0"),
        "Apache-2.0": read("../LICENSE"),
      };
      const sections = Object.entries(texts).map(([title, text]) => `\n## ${title}\n\n${text.trim()}\n`);
      appendFileSync(join(dir, LICENSES), sections.join(""));
    },
  };
}

/**
 * xterm.js creates <style> elements and style attributes, which `style-src 'self'` forbids. This makes it use the
 * CSS object model instead (src/pages/consoles/adoptedStyle.ts), and fails if a new version no longer matches.
 */
function xtermWithoutInlineStyles(): Plugin {
  const replacements = [
    ['.createElement("style")', '.createElement("adopted-style")'],
    ['.setAttribute("style",', ".style.cssText=("],
  ] as const;
  return {
    name: "xterm-without-inline-styles",
    transform: {
      filter: { id: /@xterm\/xterm\/lib\/xterm\.m?js$/ },
      handler(source) {
        let code = source;
        for (const [before, after] of replacements) {
          if (!code.includes(before)) this.error(`xterm.js no longer contains ${before}`);
          code = code.replaceAll(before, after);
        }
        return { code, map: null };
      },
    },
  };
}

export default defineConfig({
  plugins: [xtermWithoutInlineStyles(), precompress(), furtherLicenses()],
  resolve: { alias: { "@": fileURLToPath(new URL("src", import.meta.url)) } },
  build: {
    // The first versions with light-dark() and nested CSS.
    target: ["chrome123", "firefox128", "safari17.5"],
    // The content security policy allows no fonts in data URLs.
    assetsInlineLimit: 0,
    // One style sheet has one order of rules, whichever page is opened first.
    cssCodeSplit: false,
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    license: { fileName: LICENSES },
    rolldownOptions: { checks: { moduleLevelDirective: false } },
  },
  // Tests that import modules anew take seconds on a busy machine.
  test: { include: ["src/**/*.test.ts"], testTimeout: 60_000 },
});
