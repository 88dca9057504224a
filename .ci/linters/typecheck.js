// Type-checks JavaScript and TypeScript files with the settings of the TypeScript client.
// Unlike the `tsc` command, it ignores errors in the files that they import, which may be older than this check.
// Usage: node typecheck.js FILE...
import path from "node:path";
import ts from "typescript";

const here = import.meta.dirname;
const client = path.join(here, "../../clients/typescript");
const { config } = ts.readConfigFile(path.join(client, "tsconfig.json"), ts.sys.readFile);
const files = process.argv.slice(2);
const program = ts.createProgram(files, {
  ...ts.parseJsonConfigFileContent(config, ts.sys, client).options,
  checkJs: true,
  declaration: false,
  noEmit: true,
  // Browsers load modules without a package.json.
  module: ts.ModuleKind.Preserve,
  types: ["node"],
  typeRoots: [path.join(here, "node_modules/@types")],
});
const errors = ts.sortAndDeduplicateDiagnostics(
  files.flatMap((file) => ts.getPreEmitDiagnostics(program, program.getSourceFile(file))),
);
process.stdout.write(ts.formatDiagnostics(errors, ts.createCompilerHost({})));
process.exitCode = errors.length > 0 ? 1 : 0;
