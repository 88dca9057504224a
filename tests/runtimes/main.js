import process from "node:process";
import { run } from "./program.js";

run(JSON.parse(process.argv[2])).then((result) => console.log(JSON.stringify(result)));
