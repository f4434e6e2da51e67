// The checks of login.sh. A login at OTHER_CONSOLE expires within seconds.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { checkAppearance, checkSchema, headline, open, page, run } from "./page.js";

const { CONSOLE, OTHER_CONSOLE, TOKEN } = process.env;
const MARKUP = "</code><img src=x onerror=alert(1)><script>alert(2)</script>";
const api = (path) => page.evaluate(async (url) => (await fetch(url)).text(), `api/v1/${path}`);
const click = (role, name, within = page) => Promise.all([page.waitForEvent("load"), within.getByRole(role, { name, exact: true }).click()]);

async function logIn(user, password = `${user}-secret`) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await click("button", "Log in");
}

async function checkPage(name, text) {
  await headline(text);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await checkAppearance(name);
  console.log(`${name}: ${await page.textContent("h1")}`);
}

async function checkLogin() {
  await open("");
  await checkPage("login", "Log in to continue.");
  await logIn(`">${MARKUP}`);
  await checkPage("login-wrong", "The user or the password is wrong.");
  await logIn("alice");
  assert.deepEqual(await page.locator("header nav a").allTextContents(), ["Topics", "Groups"]);
  await page.getByRole("link", { name: "orders" }).waitFor();
  assert.deepEqual(await page.locator("tbody th").allTextContents(), ["orders"]);
  assert.equal(await page.evaluate(() => document.cookie), "");
  await click("link", "orders");
  await checkPage("restricted-topic", "“orders” has");
}

async function checkRecords() {
  await click("link", "Browse records");
  await checkPage("records", "6 records of “orders”.");
  const rows = page.locator("tbody tr");
  assert.deepEqual(await rows.nth(4).locator("code").allTextContents(), Array(2).fill(MARKUP));
  await rows.nth(4).getByRole("link").click();
  await headline("This record");
  assert.deepEqual(await page.locator("article code").allTextContents(), Array(4).fill(MARKUP));
  await page.goBack();
  for (const [label, text, found] of [["Key", "order-1", 2], ["Key", "0x00ff", 1], ["Key", MARKUP, 1], ["From offset", "3", 3], ["time", "1h", 6]]) {
    await page.getByLabel(label).fill(text);
    await click("button", "Show");
    await page.getByText("Reached the end.").waitFor();
    assert.equal(await rows.count(), found, text);
    await page.getByLabel(label).clear();
  }
  const text = Buffer.alloc(1e6, MARKUP);
  const binary = Buffer.from(Array.from({ length: 1e6 }, (_, index) => index % 250));
  for (const [key, value, shown] of [["large-text", text, text.toString("utf8", 0, 64e3)], ["large-binary", binary, binary.toString("hex", 0, 64e3).replace(/../g, "$& ")]]) {
    await open(`records?name=orders&key=${key}`);
    await rows.getByRole("link").click();
    await checkPage(`record-${key}`, "a value of 1,000,000 bytes");
    assert.ok((await page.textContent("code.long, .dump code")) === shown);
    const [download] = await Promise.all([page.waitForEvent("download"), page.getByText("Download value").click()]);
    assert.ok(readFileSync(await download.path()).equals(value));
  }
  await open("records?name=payroll");
  await checkPage("denied", "You may not see this page.");
}

async function checkHiddenTransactionAndLogout() {
  await open("group?name=billing");
  await page.getByText("The transaction of another user has been open").waitFor();
  assert.doesNotMatch((await page.content()) + (await api("group?name=billing")), /payroll/);
  await open("records?name=orders");
  await click("button", "Log out");
  await checkPage("logout", "Log in to continue.");
  await page.goBack();
  await headline("Log in to continue.");
}

async function checkAdministrator() {
  await open("group?name=billing");
  await logIn("admin");
  await page.getByText("The transaction of “<payroll-job>” has been open").waitFor();
  await checkPage("open-transaction", "“billing” is");
  await click("link", "Overview");
  await page.getByText("The transaction of “<payroll-job>” has been open").waitFor();
  assert.doesNotMatch(await page.content(), /Its members commit/);
  await checkAppearance("open-transaction-overview");
  for (const [tab, link, text] of [["Cluster", "Configs", "set for the brokers"], ["Access", "ACLs", "3 ACLs are enforced."], ["Access", "Users", "2 users have a password."]]) {
    await click("link", tab);
    await click("link", link, page.getByRole("navigation", { name: tab }));
    await checkPage(link.toLowerCase(), text);
  }
  const openapi = await api("openapi.yaml");
  for (const path of ["configs", "configs?name=orders", "users", "acls", "group?name=billing", "records?name=orders", "record?name=orders&partition=0&offset=1"]) {
    checkSchema(openapi, path.split("?")[0], JSON.parse(await api(path)));
  }
}

async function checkExpiryAndLimit() {
  await page.goto(`${OTHER_CONSOLE}/topic?name=orders`);
  await logIn("alice");
  await headline("“orders” has");
  await checkPage("expired", "Your login has ended.");
  await logIn("alice");
  await headline("“orders” has");
  await click("button", "Log out");
  let attempts = 0;
  while (!(await page.textContent("h1")).startsWith("Too many") && ++attempts < 30) await logIn("alice", "wrong");
  await checkPage("login-limited", "Too many logins have failed.");
  console.log(`attempt ${attempts} was refused`);
  // Logins at two brokers of one host are independent.
  await page.goto(`${CONSOLE}/users`);
  await headline("2 users");
}

async function checkToken() {
  await click("button", "Log out");
  for (const [token, answer] of [[MARKUP, "The token is not valid."], [TOKEN, "6 records of “orders”."]]) {
    await open("records?name=orders");
    await page.getByLabel("Token").fill(token);
    await click("button", "Log in with the token");
    await headline(answer);
  }
  await page.getByText("Logged in as alice").waitFor();
}

await run(async () => {
  await checkLogin();
  await checkRecords();
  await checkHiddenTransactionAndLogout();
  await checkAdministrator();
  await checkExpiryAndLimit();
  await checkToken();
});
