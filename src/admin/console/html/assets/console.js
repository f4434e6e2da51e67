// Refreshes the page in place, switches the theme, and copies commands. Pages are complete without this script.
"use strict";

const REFRESH_MS = 1500;
const TIMEOUT_MS = 5000;
const root = document.documentElement;
let isPaused = false;
let updated = new Date();

try {
  root.dataset.theme = localStorage.theme ?? "";
} catch {
  // Storage is disabled: the theme is that of the system.
}

// Makes `node` equal to `fresh` with the fewest changes, so that focus, scroll positions and typed text remain.
function patch(node, fresh) {
  if (node.nodeName !== fresh.nodeName) return node.replaceWith(fresh);
  if (node.nodeType !== Node.ELEMENT_NODE) {
    const selection = getSelection();
    const isSelected = !selection.isCollapsed && selection.containsNode(node, true);
    if (node.data !== fresh.data && !isSelected) node.data = fresh.data;
    return;
  }
  if (node.isEqualNode(fresh)) return;
  for (const name of new Set([...node.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === node.getAttribute(name)) continue;
    if (value === null) node.removeAttribute(name);
    else node.setAttribute(name, value);
  }
  const children = [...node.childNodes];
  const freshChildren = [...fresh.childNodes];
  freshChildren.forEach((child, index) => (children[index] ? patch(children[index], child) : node.append(child)));
  children.slice(freshChildren.length).forEach((child) => child.remove());
}

function show(page) {
  const main = document.querySelector("main");
  const focused = main.contains(document.activeElement) && document.activeElement.href;
  patch(main, page.querySelector("main"));
  // Rows may have changed their order. The focus follows its link.
  if (focused && document.activeElement.href !== focused) {
    [...main.querySelectorAll("a")].find((link) => link.href === focused)?.focus({ preventScroll: true });
  }
}

function showLost(text) {
  const banner = document.getElementById("lost");
  if (banner.textContent !== text) banner.textContent = text;
}

async function refresh() {
  if (!isPaused && !document.hidden) {
    let state = "does not respond";
    try {
      const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
      // The login or a permission has ended. The same address now has the form, or the denial.
      if ([401, 403].includes(response.status)) return location.reload();
      if (response.status === 503) state = "is starting, stopping or busy";
      show(new DOMParser().parseFromString(await response.text(), "text/html"));
      updated = new Date();
      showLost("");
    } catch {
      showLost(
        `Broker ${document.body.dataset.broker}, which serves this page, ${state}. ` +
          `The figures below are from ${updated.toISOString().slice(11, 19)} UTC. Every other broker has this console too.`,
      );
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

async function copy(button) {
  const code = button.previousElementSibling;
  getSelection().selectAllChildren(code);
  // The clipboard API needs HTTPS or localhost.
  if (navigator.clipboard) await navigator.clipboard.writeText(code.textContent);
  else document.execCommand("copy");
  getSelection().removeAllRanges();
  button.textContent = "Copied";
}

function switchTheme() {
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.theme = root.dataset.theme;
}

addEventListener("click", ({ target }) => {
  if (target.matches(".copy")) copy(target);
  if (target.id === "theme") switchTheme();
  if (target.id === "pause") {
    isPaused = !isPaused;
    target.textContent = isPaused ? "Resume" : "Pause";
    target.classList.toggle("paused", isPaused);
  }
});

addEventListener("DOMContentLoaded", () => "refreshes" in document.body.dataset && setTimeout(refresh, REFRESH_MS));
