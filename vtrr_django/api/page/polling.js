// -- polling -----------------------------------------------------------------------

let page = null; // The current page, or null before login.

// Polls run one at a time. An action or a page change aborts the current poll and starts
// a new one, so stale responses are never shown.
const poller = {
  timer: 0,
  controller: new AbortController(),

  async now() {
    clearTimeout(this.timer);
    this.controller.abort();
    const { signal } = this.controller = new AbortController();
    if (document.hidden || page === null) return;
    let show = null;
    try {
      show = await page.load((path) => api.request(path, { signal }));
    } catch (error) {
      if (signal.aborted || handleAuthError(error)) return;
      showPollError(error);
    }
    if (signal.aborted) return;
    this.timer = setTimeout(() => this.now(), POLL_INTERVAL);
    if (show === null) return;
    show();
    setAttr(document.querySelector("main"), "aria-busy", null);
    setText($("as-of"), `Updated ${clock(Date.now(), true)}`);
    showPollError(null);
  },
};

const handleAuthError = (error) => {
  if (![401, 403].includes(error.status)) return false;
  askForSecret(error.status === 403 ? `${error.message} You can log in with the secret instead.`
    : api.secret === null ? "" : "The secret is no longer valid.");
  return true;
};

// Run a button's action and show the result. Clicks are ignored while it runs.
const runAction = async (element, work) => {
  if (element.ariaBusy) return;
  element.ariaBusy = "true"; // Disabling it would drop the focus.
  notify("");
  try {
    notify(await work());
  } catch (error) {
    if (error.status !== 401 || !handleAuthError(error)) notify(errorMessage(error), true);
  }
  element.ariaBusy = null;
  poller.now();
};
