// Compiles the package as ES modules and as CommonJS. npm runs this when it packs the package or installs its folder.
import { execSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

process.chdir(fileURLToPath(new URL(".", import.meta.url)));

/** @param {string} command */
function run(command) {
  execSync(command, { stdio: ["ignore", "inherit", "inherit"] });
}

// npm only links a folder, and does not install the dependencies of one outside the project.
const manifest = JSON.parse(readFileSync("package.json", "utf8"));
if (
  ["typescript", "@types/node", ...Object.keys(manifest.dependencies)].some(
    (name) => !existsSync(`node_modules/${name}`),
  )
) {
  run("npm ci --prefix . --global=false --include=dev --ignore-scripts --no-audit --no-fund");
}

const tsc = "node node_modules/typescript/bin/tsc";
rmSync("dist", { recursive: true, force: true });
run(`${tsc} --project tsconfig.build.json`);
const commonJs = "--module commonjs --moduleResolution node10 --outDir dist/cjs";
// `.ci/lint` checks this file.
const testing = "node/testing.ts --noCheck --noResolve --declaration --target es2022";
run(`${tsc} --project tsconfig.build.json --noCheck --esModuleInterop ${commonJs}`);
run(`${tsc} ${testing} ${commonJs}`);
const imports = JSON.parse(JSON.stringify(manifest.imports).replaceAll("./dist/", "./"));
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs", imports }));
// `tsc --module commonjs` targets ES5 by default, which has neither private names nor the types that the client uses.
for (const name of readdirSync("dist/cjs").filter((name) => name.endsWith(".d.ts"))) {
  const types = readFileSync(`dist/cjs/${name}`, "utf8").replace(/^ *#private;\r?\n/gm, "");
  writeFileSync(`dist/cjs/${name}`, `/// <reference lib="es2022" />\n${types}`);
}
