// The checks of search.sh. `milepost` is on the PATH, and MILEPOST_BOOTSTRAP is a broker in another zone than CONSOLE.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { checkAppearance, checkSchema, headline, open, page, run } from "./page.js";

const MARKUP = "</code></td><img src=x onerror=alert(1)><script>alert(2)</script>";
const shell = (line, input) => execSync(line, { input, stdio: "pipe" }).toString();
const write = (target, records) => shell(`milepost write ${target} --format json`, records.map((record) => JSON.stringify(record)).join("\n"));
const base64 = (text) => Buffer.from(text, "latin1").toString("base64");
const api = (path) => fetch(`${process.env.CONSOLE}/api/v1/${path}`);
const rows = page.locator("tbody tr");
const keys = async () => rows.locator("td:nth-child(4)").allTextContents();
const press = (name) => page.getByRole("button", { name, exact: true }).click();
const proceed = () => page.getByRole("link", { name: "Continue" }).click();

async function status(hasText) {
  await page.getByRole("status").filter({ hasText }).waitFor({ timeout: 90_000 });
  console.log(`  ${await page.textContent("h1")} ${await page.textContent("#progress")}`);
}

async function search(label, text) {
  await open("records?name=orders");
  await page.getByLabel(label, { exact: true }).fill(text);
  await Promise.all([page.waitForEvent("load"), press("Show")]);
}

async function assertNoRequest() {
  await assert.rejects(page.waitForRequest(/records\?/, { timeout: 4000 }), /Timeout/);
}

function writeOrders() {
  shell("milepost topics create orders --partitions 1000");
  const start = Date.now() - 3_600_000;
  const order = (n) => JSON.stringify({ order: n, customer: n % 1000 === 5 ? "Zoë" : `customer-${n % 97}`, items: [{ sku: "A-17", count: 2 }] });
  write("orders -p 3", [{ key: "misplaced", value: "by another partitioner", timestamp: start - 1 }]);
  write("orders", Array.from({ length: 3000 }, (_, n) => ({ key: `order-${n}`, value: order(n), timestamp: start + n * 731 })));
  write("orders -p 570", [
    { key: "guid", value_base64: base64("\x02\x06Ann"), headers: [{ key: "__value_schema_id", value_base64: base64("\x01".repeat(17)) }] },
    { key: "avro", value_base64: base64(`\0\0\0\0\x11\x0cBerlin\x80\x01${MARKUP}`) },
    { key: MARKUP, value: MARKUP },
    { key: "newest", value: '{"id":12345678901234567890,"tags":["<b>"]}' },
  ]);
}

async function checkList() {
  await open("records?name=orders");
  await rows.nth(49).waitFor();
  await checkAppearance("newest");
  await proceed();
  await rows.nth(99).waitFor();
  const older = Array.from({ length: 96 }, (_, n) => `order-${2999 - n}`);
  assert.deepEqual((await keys()).slice(0, 100), ["newest", MARKUP, "avro", "guid", ...older]);
  checkSchema(await (await api("openapi.yaml")).text(), "records", await (await api("records?name=orders&order=newest")).json());
}

async function checkFormats() {
  for (const [row, name, texts] of [
    [0, "json", ['{\n  "id": 12345678901234567890,\n  "tags": [\n    "<b>"\n  ]\n}']],
    [2, "avro", ["schema 17", "00 00 00 00 11 0c 42", `......Berlin..${MARKUP}`]],
    [3, "guid", ["schema 01010101-0101-0101-0101-010101010101", "0x0206416e6e ..Ann"]],
  ]) {
    await open("records?name=orders");
    await rows.nth(row).getByRole("link").click();
    for (const text of texts) assert.ok((await page.textContent("article")).includes(text), text);
    await checkAppearance(`record-${name}`);
  }
}

async function checkSearches() {
  for (const [width, label, text, expected] of [
    [390, "Key", "order-7", ["order-7"]],
    [1280, "Key", "misplaced", ["misplaced"]],
    [390, "Contains", MARKUP, [MARKUP, "avro"]],
    [1280, "Contains", "ZOË", ["order-2005", "order-1005", "order-5"]],
  ]) {
    await page.setViewportSize({ width, height: 800 });
    await search(label, text);
    await status(/^Reached the end\. Read 3,005 records/);
    assert.deepEqual(await keys(), expected);
    assert.equal(await page.locator("main img, main script").count(), 0);
  }
  await checkAppearance("search");
}

async function checkStopAndFailure() {
  // The second request gets no response, so the search runs until it is stopped.
  await page.route(/from=/, () => {});
  await search("Key", "order-7");
  await status(/^Searching, for up to 1\sGB or 60\ss… Read [\d,]+ records? .* Not read yet: [\d,]+ offsets/);
  await headline("1 record of “orders” with the key “order-7”, so far.");
  await press("Stop");
  await page.unrouteAll();
  await status(/^Stopped\. Read/);
  await assertNoRequest();
  await checkAppearance("search-stopped");
  await page.route(/from=/, (route) => route.continue({ url: route.request().url().replace("from=", "from=expired") }), { times: 1 });
  await proceed();
  await status(/^Stopped\. This list cannot be continued\./);
  await proceed();
  await status(/^Reached the end\. Read 3,005 records/);
}

async function checkLimit() {
  shell("milepost topics create large --partitions 1");
  shell(`node -e 'for (let n = 0; n < 1300; n++) require("fs").writeSync(1, "x".repeat(9e5) + "\\n")' | milepost write large --compression zstd`);
  await open("records?name=large&key=absent");
  await status(/^Stopped at the limit of 1\sGB or 60\ss\. Read .* Not read yet/);
  await assertNoRequest();
  await checkAppearance("search-limit");
}

async function checkTail() {
  await open("records?name=orders&text=live");
  await status(/^Reached the end/);
  await press("Live tail");
  write("orders -p 999", [{ key: "other", value: "no match" }, { key: MARKUP, value: `live ${MARKUP}` }]);
  await status(/^Live\. Read 3,007 records/);
  write("orders -p 1", [{ key: "second", value: "live" }]);
  await status(/^Live\. Read 3,008 records/);
  assert.deepEqual(await keys(), ["second", MARKUP]);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await checkAppearance("tail");
  write("orders -p 2", Array(1000).fill({ value: "live" }));
  await status(/The tail has skipped \d+ offsets/);
  await press("Stop");
  await assertNoRequest();
}

// Runs each command of the page in a shell.
async function checkCommands() {
  const group = "-a  'b' $HOME";
  shell('milepost groups reset --topic large --to-earliest --execute -- "$(cat)"', group);
  for (const [noun, name] of [["group", group], ["topic", "large"]]) {
    await open(`${noun}?name=${encodeURIComponent(name)}`);
    await page.getByText(`Change this ${noun}`).click();
    await checkAppearance(`commands-${noun}`);
    const lines = await page.locator(".commands code").allTextContents();
    assert.equal(lines.length, 4);
    for (const line of lines) shell(line.replace("NAME=VALUE", "retention.ms=-1").replace("COUNT", "2").replace("TIME", "2h"));
    assert.ok(!shell(`milepost ${noun}s list --json`).includes(JSON.stringify(name)));
  }
}

await run(async () => {
  writeOrders();
  for (const check of [checkList, checkFormats, checkSearches, checkStopAndFailure, checkTail, checkLimit, checkCommands]) {
    console.log(check.name);
    await check();
  }
});
