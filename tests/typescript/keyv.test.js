import keyvTestSuite from "@keyv/test-suite";
import { Dunlin } from "dunlin";
import { KeyvDunlin } from "dunlin/keyv";
import Keyv from "keyv";
import * as test from "vitest";

const db = new Dunlin(process.env.DUNLIN_URL);
keyvTestSuite(test, Keyv, () => new KeyvDunlin(db));
