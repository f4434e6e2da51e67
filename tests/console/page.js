// A page in Chromium, and the checks that all scripts share. CONSOLE and OTHER_CONSOLE are the URLs that it may request.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import AxeBuilder from "@axe-core/playwright";
import Ajv from "ajv";
import { chromium } from "playwright-core";
import YAML from "yaml";

const { CONSOLE, OTHER_CONSOLE, SCREENSHOTS } = process.env;
const browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
// The certificate of a test is self-signed.
const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ignoreHTTPSErrors: true });
export const page = await context.newPage();
const unexpected = [];
page.setDefaultTimeout(60_000);
page.on("dialog", (dialog) => unexpected.push(`dialog ${dialog.message()}`) && dialog.dismiss());
page.on("pageerror", (error) => unexpected.push(error.message));
page.on("console", (message) => /Content Security Policy/.test(message.text()) && unexpected.push(message.text()));
page.on("request", (request) => [CONSOLE, OTHER_CONSOLE].includes(new URL(request.url()).origin) || unexpected.push(request.url()));

export const open = (path) => page.goto(`${CONSOLE}/${path}`);
export const headline = (text) => page.locator("h1", { hasText: text }).waitFor();

export async function checkAppearance(name) {
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than ${width} px`);
    const tabs = await page.locator("header nav a").evaluateAll((links) => links.map((link) => link.getBoundingClientRect().toJSON()));
    assert.ok(tabs.every(({ top, right }) => top === tabs[0].top && right <= width), `the navigation is not one row at ${width} px`);
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}-${width}-${colorScheme}.png`, fullPage: true });
      const { violations } = await new AxeBuilder({ page }).setLegacyMode().analyze();
      const found = violations.map(({ id, impact, nodes }) => `${name}, ${width} px, ${colorScheme}: ${impact} ${id} ${nodes[0].target}`);
      assert.deepEqual(found, []);
    }
  }
}

// Every field must be described, and every described field must be present.
function strict(schema) {
  if (typeof schema !== "object" || schema === null) return;
  Object.values(schema).forEach(strict);
  if (schema.properties) Object.assign(schema, { additionalProperties: false, required: Object.keys(schema.properties) });
}

export function checkSchema(openapi, name, body) {
  const { paths, components } = YAML.parse(openapi, { maxAliasCount: -1 });
  strict(components.schemas);
  const { schema } = paths[`/${name}`].get.responses[200].content["application/json"];
  const validate = new Ajv({ strict: false, allErrors: true }).compile({ ...schema, components });
  assert.ok(validate(body), `${name}: ${JSON.stringify(validate.errors)}`);
}

export async function run(checks) {
  try {
    await checks();
    assert.deepEqual(unexpected, []);
  } catch (error) {
    console.error(`${page.url()} shows:\n${(await page.innerText("body")).slice(0, 5000)}`);
    throw error;
  } finally {
    await browser.close();
  }
}
