// Compiles the package as ES modules and as CommonJS. npm runs this when it packs the package or installs its folder.
import { execSync } from "node:child_process";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

process.chdir(fileURLToPath(new URL(".", import.meta.url)));

/** @param {string} command */
function run(command) {
  execSync(command, { stdio: ["ignore", "inherit", "inherit"] });
}

// npm only links a folder, and does not install the dependencies of one outside the project.
const manifest = JSON.parse(readFileSync("package.json", "utf8"));
if (["typescript", ...Object.keys(manifest.dependencies)].some((name) => !existsSync(`node_modules/${name}`))) {
  run("npm ci --prefix . --global=false --include=dev --ignore-scripts --no-audit --no-fund");
}

const tsc = "node node_modules/typescript/bin/tsc";
rmSync("dist", { recursive: true, force: true });
run(tsc);
const commonJs = "--module commonjs --moduleResolution node10 --outDir dist/cjs";
// The types of Node.js are not installed here. `.ci/lint` checks this file.
const testing = "node/testing.ts --noCheck --noResolve --declaration --target es2022";
run(`${tsc} --noCheck --esModuleInterop ${commonJs}`);
run(`${tsc} ${testing} ${commonJs}`);
const imports = JSON.parse(JSON.stringify(manifest.imports).replaceAll("./dist/", "./"));
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs", imports }));
