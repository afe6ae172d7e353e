// Replace the page's content every ten seconds, but never while the user is working with it.
"use strict";

{
  const INTERVAL = 10_000; // Workers save their statistics this often.
  const QUIET = 2000;
  const TIMEOUT = 30_000;
  const STORAGE_KEY = "vtrr_django.refresh";

  const page = document.getElementById("vtrr-page");
  const control = document.getElementById("vtrr-refresh");
  const [status, checkbox] = control.querySelectorAll("span, input");
  let updatedAt = control.dataset.time; // It is in the same time zone as the rest of the page.
  let triedAt = Date.now();
  let touchedAt = 0;

  const report = (text) => {
    status.textContent = text.replace("{time}", updatedAt);
  };

  // A row that moves under the pointer or the focus could make the user pause the wrong tenant.
  const isInUse = () =>
    Date.now() - touchedAt < QUIET
    || page.querySelector(":focus-visible, td button:hover, form[data-vtrr-sent]")
    || (!getSelection().isCollapsed && page.contains(getSelection().anchorNode))
    || [...page.querySelectorAll("input[type=search]")].some((input) => input.value !== input.defaultValue);

  const isWanted = () => checkbox.checked && !document.hidden && !isInUse();

  const replaceContent = (fresh) => {
    const read = (selector, property) => [...page.querySelectorAll(selector)].map((item) => item[property]);
    const kept = [["details", "open"], [".vtrr-scroll", "scrollLeft"], [".vtrr-scroll", "scrollTop"]]
      .map(([selector, property]) => [selector, property, read(selector, property)]);
    page.replaceChildren(...fresh.childNodes);
    for (const [selector, property, values] of kept)
      page.querySelectorAll(selector).forEach((item, index) => (item[property] = values[index] ?? 0));
  };

  const refresh = async () => {
    // The redirect to the login page is a failure too.
    const response = await fetch(location.href, { redirect: "manual", signal: AbortSignal.timeout(TIMEOUT) });
    if (!response.ok) throw new Error(`HTTP status ${response.status}`);
    const parsed = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = parsed.getElementById(page.id);
    if (!fresh) throw new Error("The response is a different page.");
    if (!isWanted()) return;
    replaceContent(fresh);
    updatedAt = parsed.getElementById(control.id).dataset.time;
    report(control.dataset.updated);
    status.className = "vtrr-quiet";
  };

  const tick = async () => {
    if (Date.now() - triedAt >= INTERVAL && isWanted()) {
      await refresh().catch((error) => {
        console.warn("Could not refresh the page.", error);
        report(control.dataset.failed);
        status.className = "vtrr-danger";
      });
      triedAt = Date.now();
    } else if (Date.now() - triedAt >= 2 * INTERVAL && checkbox.checked && !document.hidden) {
      report(control.dataset.paused);
    }
    setTimeout(tick, 500);
  };

  for (const type of ["pointermove", "pointerdown", "scroll"])
    document.addEventListener(type, () => (touchedAt = Date.now()), { capture: true, passive: true });
  checkbox.addEventListener("change", () => sessionStorage.setItem(STORAGE_KEY, checkbox.checked));
  checkbox.checked = sessionStorage.getItem(STORAGE_KEY) !== "false";
  control.hidden = false;
  report(control.dataset.updated);
  tick();
}
