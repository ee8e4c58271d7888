// Bundles src/ into dist/. With --check it writes nothing, and fails if dist/ is not what a build would give.
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import process from "node:process";
import { build } from "esbuild";

const folder = import.meta.dirname;
/** @param {string} path */
const read = (path) => readFile(join(folder, path), "utf8");

async function licenses() {
  const { dependencies } = JSON.parse(await read("package.json"));
  const sections = Object.entries(dependencies).map(
    async ([name, version]) => `${name} ${version}\n\n${(await read(`node_modules/${name}/LICENSE`)).trim()}\n`,
  );
  return ["The meridian console contains these libraries.\n", ...(await Promise.all(sections))].join("\n---\n\n");
}

const bundle = await build({
  absWorkingDir: folder,
  entryPoints: [
    { in: "src/main.tsx", out: "app" },
    { in: "src/styles/index.css", out: "app" },
  ],
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "iife",
  target: ["chrome111", "firefox115", "safari16.4"],
  legalComments: "none",
  // The output must not depend on where node_modules really is.
  preserveSymlinks: true,
  write: false,
});
const files = {
  ...Object.fromEntries(bundle.outputFiles.map((file) => [basename(file.path), file.text])),
  "index.html": await read("src/index.html"),
  "icon.svg": await read("src/icon.svg"),
  "licenses.txt": await licenses(),
};

for (const [name, content] of Object.entries(files)) {
  if (!process.argv.includes("--check")) {
    await mkdir(join(folder, "dist"), { recursive: true });
    await writeFile(join(folder, "dist", name), content);
  } else if (content !== (await read(`dist/${name}`).catch(() => null))) {
    process.stderr.write(`dist/${name} is out of date: run \`npm run build\` in crates/http/console\n`);
    process.exitCode = 1;
  }
}
