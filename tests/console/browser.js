// The checks of run.sh. CONSOLE is the URL of broker 1. At the end, all brokers of BROKER_PIDS are killed.
import assert from "node:assert/strict";
import { checkAppearance, checkSchema, headline, open, page, run } from "./page.js";

const { CONSOLE, BROKER_PIDS, HOSTILE_NAME } = process.env;
const pids = BROKER_PIDS.split(" ").map(Number);
// Name: path, and the first line under the load of load.py.
const SCREENS = {
  overview: ["", /^Healthy\. Every shard tolerates/],
  zones: ["zones", /^Clients without a zone cause traffic between zones: about \$\d/],
  topics: ["topics", /^“[\w-]+” costs the most: \$[\d.]+ of \$\d/],
  topic: ["topic?name=clicks", /^“clicks” has [\d.]+\sMB in 12 partitions/],
  latency: ["latency", /^Produce takes [\d.]+\sm?s on average/],
  groups: ["groups", /^“billing” is [\d.]+\s(s|min) behind/],
  group: ["group?name=billing", /^“billing” is [\d.]+\s(s|min) behind/],
  brokers: ["brokers", /^Yes, any one of them/],
  recovery: ["recovery", /^Yes, to now or to a time since \d{4}-/],
};

const api = (path) => fetch(`${CONSOLE}/api/v1/${path}`);
const refreshed = async () => {
  // The second request starts after the first response was shown.
  for (const _ of [1, 2]) await page.waitForRequest((request) => request.resourceType() === "fetch");
};

async function checkScreens() {
  for (const [name, [path, answer]] of Object.entries(SCREENS)) {
    await open(path);
    const timing = await page.evaluate(() => performance.getEntriesByType("navigation")[0].toJSON());
    await headline(answer);
    console.log(`${name}: interactive after ${Math.round(timing.domInteractive)} ms, ${timing.transferSize} bytes: ${await page.textContent("h1")}`);
    await checkAppearance(name);
  }
  console.log("axe: no finding on any screen, at both widths and in both themes");
}

async function checkApi() {
  const openapi = await (await api("openapi.yaml")).text();
  const bodies = {};
  for (const [name, [path]] of Object.entries(SCREENS)) {
    bodies[name] = await (await api(path || name)).json();
    checkSchema(openapi, name, bodies[name]);
  }
  // load.py produces 100 records of 4,000 bytes per second to this topic, and fewer on a busy machine.
  const clicks = bodies.topics.topics.find(({ topic }) => topic === "clicks");
  assert.ok(clicks.received_bytes_per_second > 50e3 && clicks.received_bytes_per_second < 600e3, JSON.stringify(clicks));
  assert.deepEqual(bodies.topics.coverage.missing_brokers, []);
  assert.match(bodies.zones.misaligned_clients.find(({ client_id }) => client_id === "warehouse-sync").fix, /zone=/);
  const csv = await (await api("topics.csv?sort=name&search=C")).text();
  assert.match(csv, /^topic,partitions,.*\r\nclicks,12,.*\r\ncustomer-profiles,3,/);
  for (const [path, status] of [["topic?name=x", 404], ["group?name=x", 404], ["topics?sort=x", 400], ["zones?window=x", 400]]) {
    assert.equal((await api(path)).status, status, path);
  }
  assert.equal((await fetch(`${CONSOLE}/api/v1/topics`, { method: "POST" })).status, 405);
  assert.match((await fetch(CONSOLE)).headers.get("content-security-policy"), /^default-src 'none'/);
  console.log("API: all responses match openapi.yaml");
}

async function checkJournalsAndProducers() {
  const row = (table, hasText) => page.getByRole("region", { name: table }).getByRole("row").filter({ hasText }).waitFor();
  await open("");
  await page.getByText("Producer “gateway,zone=az2” at 127.0.0.1 is limited by its window.").waitFor();
  await page.getByText(/milepost\.latency=relaxed would save about \$\d/).waitFor();
  await open("latency");
  await row("Producers that their window limits", /gateway.*class=auto.*sensors.*5 requests with one partition each/);
  assert.equal((await (await api("latency")).json()).limited_producers.length, 1);
  await open("brokers");
  await row("Journals", /^1Ready(Journal|Bucket)This load adds \$\d/);
  // Its bytes go to the backup and to readers. On a busy machine, some fall back to the bucket.
  const [payments] = (await (await api("topics?search=payments")).json()).topics;
  const copies = payments.dollars_per_month.cross_zone / 0.01863e-9 / (730 * 3600) / payments.received_bytes_per_second;
  console.log(`the journal topic is charged ${copies.toFixed(1)} bytes between zones per byte`);
  assert.ok(copies > 0.5 && copies < 3);
}

async function checkHostileNames() {
  for (const name of [HOSTILE_NAME, ".."]) {
    await open("groups");
    await page.getByRole("link", { name, exact: true }).click();
    await headline(`“${name}”`);
  }
  for (const path of ["zones", `group?name=${encodeURIComponent(HOSTILE_NAME)}`, `topics?search=${encodeURIComponent(HOSTILE_NAME)}`]) {
    await open(path);
    await page.getByText(HOSTILE_NAME).first().waitFor();
    await refreshed();
    assert.equal(await page.locator("main img").count(), 0);
  }
}

async function checkKeyboardAndRefresh() {
  await open("groups");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Tab");
  await page.keyboard.type("bill");
  await refreshed();
  assert.equal(await page.evaluate(() => document.activeElement.value), "bill");
  await page.keyboard.press("Enter");
  await page.waitForURL(/search=bill/);
  assert.equal(await page.locator("tbody tr").count(), 1);

  await open("topic?name=clicks");
  const offset = (row) => page.locator("table").last().locator("tbody tr").nth(row).locator("td").nth(3);
  await offset(0).selectText();
  const state = () => page.evaluate(() => [scrollY, getSelection().toString()]);
  const before = await state();
  await offset(1).filter({ hasNotText: await offset(1).textContent() }).waitFor();
  assert.deepEqual(await state(), before);
  console.log("a refresh keeps focus, typed text, scroll position and selection");
}

async function timeOf(label, action, shown) {
  const start = performance.now();
  action();
  await shown();
  console.log(`${label} is shown after ${((performance.now() - start) / 1000).toFixed(1)} s`);
}

async function checkFailures() {
  await open("");
  await headline(SCREENS.overview[1]);
  await timeOf("a frozen broker", () => process.kill(pids[1], "SIGSTOP"), () => headline(/^Broker 2 /));
  process.kill(pids[1], "SIGCONT");
  await headline(SCREENS.overview[1]);
  await timeOf("a killed broker", () => process.kill(pids[1], "SIGKILL"), () => headline(/^Broker 2 /));
  await headline("Broker 2 (az2) is down.");
  await page.getByText("The next failure stops").first().waitFor();
  await checkAppearance("broker-down");
  await open("brokers");
  await headline("No. Every running broker is needed.");
  await checkAppearance("broker-down-brokers");

  await open("");
  await timeOf("the lost quorum", () => process.kill(pids[2], "SIGKILL"), () => headline("The cluster has no quorum."));
  await checkAppearance("no-quorum");
  for (const [name, [path]] of Object.entries(SCREENS)) {
    await open(path);
    console.log(`  ${name} without a quorum: ${await page.textContent("h1")}`);
  }
  await open("");
  const banner = page.getByRole("alert").filter({ hasText: "Broker 1, which serves this page, does not respond" });
  await timeOf("the loss of the serving broker", () => process.kill(pids[0], "SIGKILL"), () => banner.waitFor());
  await checkAppearance("lost");
}

await run(async () => {
  await checkScreens();
  await checkApi();
  await checkJournalsAndProducers();
  if (HOSTILE_NAME) await checkHostileNames();
  await checkKeyboardAndRefresh();
  await checkFailures();
});
