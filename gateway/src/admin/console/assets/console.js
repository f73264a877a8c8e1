// Logs in from a link and keeps the overview current. Every page works without this script.

const REFRESH_MS = 5000;

/**
 * Submits the token of a link such as `login#token=...`. Browsers never send the fragment to a server.
 * @returns {void}
 */
function logInFromLink() {
  const form = document.querySelector("form#login");
  const input = form?.querySelector("input");
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (form instanceof HTMLFormElement && input && token) {
    history.replaceState(null, "", location.pathname);
    input.value = token;
    form.submit();
  }
}

/**
 * Replaces the live parts of the page, except one in which the operator has the focus or a selection.
 * @returns {Promise<void>}
 */
async function refresh() {
  const signal = AbortSignal.timeout(2 * REFRESH_MS);
  const response = await fetch(location.href, { headers: { "Mqe-Refresh": "1" }, signal });
  if (response.status === 401) {
    location.reload();
    return;
  }
  if (!response.ok) {
    throw new Error(response.statusText);
  }
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  const selection = getSelection();
  for (const part of document.querySelectorAll("[data-live]")) {
    const isSelected = selection?.type === "Range" && selection.containsNode(part, true);
    if (!isSelected && !part.contains(document.activeElement)) {
      part.replaceWith(fresh.getElementById(part.id) ?? part);
    }
  }
}

/**
 * Refreshes the page while it is visible and its Live box is checked.
 * @returns {Promise<void>}
 */
async function keepCurrent() {
  const live = document.getElementById("live");
  const stale = document.getElementById("stale");
  while (live instanceof HTMLInputElement && stale) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (live.checked && !document.hidden) {
      stale.hidden = await refresh().then(() => true, () => false);
    }
  }
}

logInFromLink();
keepCurrent();
