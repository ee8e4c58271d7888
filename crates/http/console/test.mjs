// Runs the unit tests in src/. They are bundled first, because Node.js resolves no import without an extension.
import { spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { build } from "esbuild";

const outdir = await mkdtemp(join(tmpdir(), "console-tests-"));
try {
  await build({
    absWorkingDir: import.meta.dirname,
    entryPoints: ["src/**/*.test.ts"],
    outdir,
    bundle: true,
    platform: "node",
    sourcemap: "inline",
  });
  const options = ["--enable-source-maps", "--test", "--test-reporter=dot"];
  process.exitCode = spawnSync(process.execPath, options, { cwd: outdir, stdio: "inherit" }).status ?? 1;
} finally {
  await rm(outdir, { recursive: true });
}
