// Continues a list of records in place, and follows new ones. The broker renders every row; nothing here builds markup.
addEventListener("DOMContentLoaded", () => {
  const list = document.getElementById("records");
  if (!list) return;

  // After one click, a search ends at the first of these limits.
  const SEARCH_ROWS = 50;
  const SEARCH_BYTES = 1e9;
  const SEARCH_MS = 60_000;
  const TAIL_MS = 15 * 60_000;
  const TAIL_ROWS = 500;
  const ATTEMPTS = 3;
  const REQUEST_MS = 20_000;

  const [progress, notice, stop, more, follow] = ["progress", "notice", "stop", "more", "follow"].map((id) => document.getElementById(id));
  const body = list.querySelector("tbody");
  const isSearch = "search" in list.dataset;
  const read = { records: Number(list.dataset.records), bytes: Number(list.dataset.bytes) };
  let { next, tail, unread } = list.dataset;
  let passed = 0;
  let running = null;

  const count = (value, noun) => `${Number(value).toLocaleString("en")} ${noun}${Number(value) === 1 ? "" : "s"}`;
  const pause = () => new Promise((resolve) => setTimeout(resolve, REFRESH_MS));

  function size(bytes) {
    const power = [1e3, 1e6, 1e9].filter((unit) => bytes >= unit).length;
    const value = bytes / 1000 ** power;
    return `${Number(value.toFixed(value < 10 ? 1 : 0))}\u00a0${["B", "kB", "MB", "GB"][power]}`;
  }

  function showState(state) {
    const left = !next ? "" : unread ? ` Not read yet: ${count(unread, "offset")}.` : " More are not read yet.";
    const gap = passed ? ` The tail has skipped ${count(passed, "offset")} to keep up.` : "";
    progress.textContent = `${state} Read ${count(read.records, "record")} (${size(read.bytes)}).${left}${gap}`.trim();
    document.querySelector("h1").textContent = `${count(body.rows.length, "record")} ${list.dataset.subject}${isSearch && next ? ", so far" : ""}.`;
    if (next) more.href = next;
    more.hidden = !next;
  }

  // Returns the rows and the attributes of another page of this list.
  async function load(url, signal, attempts = ATTEMPTS) {
    const response = await fetch(url, { signal: AbortSignal.any([signal, AbortSignal.timeout(REQUEST_MS)]) });
    if ([401, 403].includes(response.status)) location.reload();
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (response.status === 503 && attempts > 1) return pause().then(() => load(url, signal, attempts - 1));
    const part = page.getElementById("records");
    const answer = [...page.querySelectorAll("h1, .detail")].map((line) => line.textContent).join(" ");
    if (!part) throw new Error(answer || `The broker has returned status ${response.status}.`);
    read.records += Number(part.dataset.records);
    read.bytes += Number(part.dataset.bytes);
    for (const text of [part.dataset.skipped, part.dataset.blocked]) {
      if (text && !(document.querySelector(".detail").textContent + notice.textContent).includes(text)) notice.append(`${text} `);
    }
    return { ...part.dataset, rows: [...part.querySelector("tbody").rows] };
  }

  async function search(signal, before) {
    const deadline = Date.now() + SEARCH_MS;
    const bytesMax = before.bytes + SEARCH_BYTES;
    const limit = `${size(SEARCH_BYTES)} or ${SEARCH_MS / 1000}\u00a0s`;
    while (next && body.rows.length < before.rows + SEARCH_ROWS) {
      if (read.bytes >= bytesMax || Date.now() >= deadline) return `Stopped at the limit of ${limit}.`;
      showState(`Searching, for up to ${limit}…`);
      const part = await load(next, signal);
      ({ next, unread } = part);
      for (const row of part.rows) {
        // A later request may find a newer match in another partition.
        const older = isSearch && unread && [...body.rows].find((own) => Number(own.dataset.time) < Number(row.dataset.time));
        body.insertBefore(row, older || null);
      }
    }
    return next ? "" : "Reached the end.";
  }

  async function followTail(signal) {
    const deadline = Date.now() + TAIL_MS;
    showState("Live.");
    for (; Date.now() < deadline; await pause()) {
      signal.throwIfAborted();
      if (document.hidden) continue;
      const part = await load(tail, signal);
      tail = part.tail;
      passed += Number(part.unread);
      body.prepend(...part.rows);
      // Older records would no longer follow the last row.
      if (body.rows.length > TAIL_ROWS) next = undefined;
      [...body.rows].slice(TAIL_ROWS).forEach((row) => row.remove());
      showState("Live.");
    }
    return `The tail has stopped after ${TAIL_MS / 60_000} minutes.`;
  }

  function setRunning(controller, isTail = false) {
    running?.abort();
    running = controller;
    stop.hidden = !running;
    follow.setAttribute("aria-pressed", isTail);
  }

  function end(state) {
    setRunning(null);
    showState(state);
  }

  async function run(task, before) {
    setRunning(new AbortController(), task === followTail);
    const { signal } = running;
    const failed = (error) => `Stopped. ${error.name === "Error" ? error.message : "The broker does not respond."}`;
    const state = await task(signal, before).catch(failed);
    if (!signal.aborted) end(state);
  }

  stop.addEventListener("click", () => end("Stopped."));
  follow.addEventListener("click", () => (follow.matches("[aria-pressed=true]") ? end("Stopped.") : run(followTail)));
  more.addEventListener("click", (event) => {
    event.preventDefault();
    run(search, { rows: body.rows.length, bytes: read.bytes });
  });
  follow.hidden = !tail;
  run(search, { rows: 0, bytes: 0 });
});
