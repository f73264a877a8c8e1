// Keeps pages current, and adds copy buttons, chart values and login links. Every action works without this script.

const REQUEST_TIMEOUT_MS = 10_000;
const TEXT_BYTES_MAX = 1 << 20;
/** The attributes that hold the operator's or the script's state, which a refresh leaves alone. */
const LOCAL_ATTRIBUTES = ["open", "checked", "selected", "style"];

/**
 * Logs in with the token of a link such as `login#token=...`, whose fragment browsers never send to a server.
 * @param {HTMLFormElement} form
 * @returns {Promise<void>}
 */
async function logInFromLink(form) {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token) {
    history.replaceState(null, "", location.pathname + location.search);
    form.token.value = token;
    form.submit();
    return;
  }
  form.action = "login" + location.hash;
  // A link from another site arrives without the session's cookie, even if the operator is logged in.
  const isFromConsole = document.referrer.startsWith(location.origin + "/");
  if (form.next.value && !isFromConsole && (await fetch("trace", { headers: { "Mqe-Refresh": "1" } })).ok) {
    history.replaceState(null, "", "login" + location.hash);
    location.replace(form.next.value + location.hash);
  }
}

/**
 * Copies each column's heading to its cells, for the layout on phones.
 * @param {Document} page
 * @returns {void}
 */
function labelCells(page) {
  for (const table of page.querySelectorAll("table")) {
    const [head, ...rows] = table.rows;
    const labels = [...head.cells].map((cell) => cell.textContent?.trim());
    for (const cell of rows.flatMap((row) => [...row.cells]).filter((cell) => labels[cell.cellIndex])) {
      cell.dataset.label = labels[cell.cellIndex];
      cell.toggleAttribute("data-title", cell.cellIndex === labels.findIndex(Boolean));
      cell.toggleAttribute("data-blank", cell.textContent?.trim() === "–");
    }
  }
}

/**
 * Returns the key by which a node is matched with its counterpart in a refreshed page.
 * @param {Node} node
 * @returns {string}
 */
function keyOf(node) {
  return node instanceof Element ? node.getAttribute("id") ?? `${node.nodeName}.${node.getAttribute("class")}` : node.nodeName;
}

/**
 * Returns whether a refresh must neither change nor remove a node.
 * @param {Node} node
 * @returns {boolean}
 */
function isKept(node) {
  return node instanceof Element && node.matches("[data-keep], .menu[open], .field:focus-within");
}

/**
 * Updates a node in place to equal `fresh`, so that input, ticks, focus and selected text survive.
 * @param {Node} node
 * @param {Node} fresh
 * @returns {void}
 */
function update(node, fresh) {
  if (!(node instanceof Element && fresh instanceof Element)) {
    const selection = getSelection();
    if (node.nodeValue !== fresh.nodeValue && !(selection?.type === "Range" && selection.containsNode(node, true))) {
      node.nodeValue = fresh.nodeValue;
    }
  } else if (node.hasAttribute("data-log")) {
    [...fresh.children].forEach((row) => row.classList.add("new"));
    node.prepend(...fresh.children);
    [...node.children].slice(Number(node.getAttribute("data-log"))).forEach((row) => row.remove());
  } else if (!isKept(node)) {
    for (const name of [...node.getAttributeNames(), ...fresh.getAttributeNames()]) {
      const value = fresh.getAttribute(name);
      if (value !== node.getAttribute(name) && !LOCAL_ATTRIBUTES.includes(name)) {
        value === null ? node.removeAttribute(name) : node.setAttribute(name, value);
      }
    }
    updateChildren(node, fresh);
  }
}

/**
 * Updates the children of an element. While a row of a table is ticked, no row is added, moved or removed.
 * @param {Element} parent
 * @param {Element} fresh
 * @returns {void}
 */
function updateChildren(parent, fresh) {
  const unmatched = [...parent.childNodes];
  const children = [...fresh.childNodes].map((child) => {
    const index = unmatched.findIndex((old) => keyOf(old) === keyOf(child));
    if (index < 0) {
      return child;
    }
    update(unmatched[index], child);
    return unmatched.splice(index, 1)[0];
  });
  if (parent.matches("tbody:has(:checked)")) {
    return;
  }
  unmatched.filter((old) => !isKept(old)).forEach((old) => old.remove());
  let position = parent.firstChild;
  for (const child of children) {
    // Text moves around elements, because moving an element would reset its focus and scroll position.
    while (position && (unmatched.includes(position) || (child instanceof Element && position instanceof Text))) {
      position = position.nextSibling;
    }
    if (child === position) {
      position = child.nextSibling;
    } else {
      parent.insertBefore(child, position);
    }
  }
}

/**
 * Fetches the page again and updates it.
 * @param {HTMLElement} main
 * @returns {Promise<string>} The reason why the page is out of date, or an empty string.
 */
async function refresh(main) {
  const headers = { "Mqe-Refresh": "1", "Mqe-Cursor": main.dataset.cursor ?? "" };
  const response = await fetch(location.href, { headers, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const fresh = page.querySelector("main");
  if (response.status === 401) {
    return "Your session has ended. Reload the page to log in.";
  } else if (!response.ok || !fresh) {
    return page.querySelector("[role=alert]")?.textContent ?? "The gateway is not active.";
  }
  const focused = document.activeElement;
  fresh.dataset.cursor ||= main.dataset.cursor;
  labelCells(page);
  update(main, fresh);
  countTicks();
  if (focused instanceof HTMLElement && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
  return "";
}

/**
 * Refreshes the page while it is visible and its Live box is checked.
 * @returns {Promise<void>}
 */
async function keepCurrent() {
  const [main, live, stale] = ["main", "live", "stale"].map((id) => document.getElementById(id));
  while (main && stale && live instanceof HTMLInputElement && Number(main.dataset.refresh)) {
    await new Promise((resolve) => setTimeout(resolve, 1000 * Number(main.dataset.refresh)));
    if (live.checked && !document.hidden) {
      const reason = await refresh(main).catch(() => "The gateway does not respond.");
      stale.textContent = reason && `This page is out of date. ${reason}`;
      stale.hidden = !reason;
    }
  }
}

/** @returns {HTMLInputElement[]} The check boxes of the rows. */
function tickBoxes() {
  return [...document.querySelectorAll("input")].filter((input) => input.name.startsWith("tick:") && input.type === "checkbox");
}

/**
 * Shows the number of ticked rows.
 * @returns {void}
 */
function countTicks() {
  const [all, scope] = ["tick-all", "field-scope"].map((id) => document.getElementById(id));
  if (all instanceof HTMLInputElement && scope instanceof HTMLSelectElement) {
    const count = tickBoxes().filter((box) => box.checked).length;
    all.checked = count > 0 && count === tickBoxes().length;
    all.indeterminate = count > 0 && !all.checked;
    scope.options[0].text = `Ticked rows (${count})`;
  }
}

/**
 * Handles a change to a check box or text area.
 * @param {Event} event
 * @returns {void}
 */
function onInput({ target }) {
  const scope = document.getElementById("field-scope");
  if (target instanceof HTMLTextAreaElement) {
    // A line break is submitted as two bytes.
    const isTooLong = new Blob([target.value.replaceAll("\n", "\r\n")]).size > TEXT_BYTES_MAX;
    target.setCustomValidity(isTooLong ? "The console sends at most 1 MiB." : "");
  } else if (target instanceof HTMLInputElement && target.closest(".tick") && scope instanceof HTMLSelectElement) {
    if (target.id === "tick-all") {
      tickBoxes().forEach((box) => (box.checked = target.checked));
    }
    scope.value = "ticked";
    countTicks();
  }
}

/**
 * Copies the text in front of a copy button.
 * @param {Event} event
 * @returns {Promise<void>}
 */
async function copy({ target }) {
  if (target instanceof HTMLElement && target.matches("[data-copy]") && target.previousSibling) {
    getSelection()?.selectAllChildren(target.previousSibling);
    // The clipboard API needs HTTPS or a loopback address.
    const isCopied = await navigator.clipboard?.writeText(target.previousSibling.textContent ?? "").then(() => true, () => false);
    target.textContent = isCopied || document.execCommand("copy") ? "Copied" : "Selected";
    target.addEventListener("blur", () => (target.textContent = "Copy"), { once: true });
  }
}

/**
 * Closes the open menu on Escape, or on a click elsewhere.
 * @param {Event} event
 * @returns {void}
 */
function closeMenu(event) {
  for (const menu of document.querySelectorAll(".menu[open]")) {
    if (event instanceof KeyboardEvent && event.key === "Escape") {
      menu.removeAttribute("open");
      menu.querySelector("summary")?.focus();
    } else if (event.type === "click" && !event.composedPath().includes(menu)) {
      menu.removeAttribute("open");
    }
  }
}

/**
 * Shows a chart's values at the pointer, or at the point chosen with the arrow keys.
 * @param {HTMLElement} figure
 * @returns {void}
 */
function addChartReadout(figure) {
  let index = Infinity;
  /** @param {Event} event */
  const show = (event) => {
    const [svg, output] = [figure.querySelector("svg"), figure.querySelector("output")];
    const line = [...figure.querySelectorAll("polyline")].at(-1);
    if (!svg || !output || !line) {
      return;
    }
    /** @type {number[][]} */
    const points = JSON.parse(svg.parentElement?.dataset.points ?? "");
    const offsets = [...line.points].map((point) => point.x / svg.viewBox.baseVal.width);
    if (event instanceof PointerEvent) {
      const { left, width } = svg.getBoundingClientRect();
      const distances = offsets.map((offset) => Math.abs(left + offset * width - event.clientX));
      index = distances.indexOf(Math.min(...distances));
    } else if (event instanceof KeyboardEvent) {
      index += Number(event.key === "ArrowRight") - Number(event.key === "ArrowLeft");
    }
    index = Math.max(0, Math.min(index, points.length - 1));
    const [time, ...values] = points[index];
    const names = figure.querySelectorAll(values.length > 1 ? ".legend span" : "figcaption");
    const texts = values.map((value, at) => `${names[at].textContent}: ${value.toLocaleString("en")}`);
    output.textContent = `${new Date(time).toISOString().slice(0, 19).replace("T", " ")} UTC\n${texts.join(" · ")}`;
    output.hidden = event.type === "focusout" || (event.type === "pointerleave" && !figure.matches(":focus-within"));
    figure.style.setProperty("--at", `${100 * offsets[index]}%`);
  };
  for (const type of ["pointerdown", "pointermove", "pointerleave", "focusin", "focusout", "keydown"]) {
    figure.addEventListener(type, show);
  }
}

/**
 * Ignores a second submission while the first is under way, because a double click would send a message twice.
 * @returns {void}
 */
function preventDoubleSubmission() {
  let blockedUntil = 0;
  document.addEventListener("submit", (event) => {
    if (event.timeStamp < blockedUntil) {
      event.preventDefault();
    } else {
      // The block must end by itself, because the operator can cancel the request.
      blockedUntil = event.timeStamp + REQUEST_TIMEOUT_MS;
    }
  });
  addEventListener("pageshow", ({ persisted }) => persisted && (blockedUntil = 0));
}

/**
 * Makes Back and Reload lead from a confirmation to its origin, because a browser cannot fetch it again.
 * @returns {void}
 */
function replaceConfirmationInHistory() {
  const origin = document.querySelector("[data-origin]")?.getAttribute("data-origin");
  if (origin) {
    history.replaceState(null, "", origin);
  }
}

document.addEventListener("input", onInput);
document.addEventListener("click", copy);
document.addEventListener("click", closeMenu);
document.addEventListener("keydown", closeMenu);
document.querySelectorAll("figure").forEach(addChartReadout);
[...document.forms].filter((form) => form.matches("#login")).forEach(logInFromLink);
addEventListener("pageshow", countTicks);
preventDoubleSubmission();
replaceConfirmationInHistory();
labelCells(document);
keepCurrent();
