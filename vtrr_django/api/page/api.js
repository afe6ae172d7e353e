// -- the API ----------------------------------------------------------------------

class ApiError extends Error {
  constructor(status, body) {
    super(typeof body?.error === "string" ? body.error : `The server returned HTTP ${status}.`);
    this.status = status;
    this.path = typeof body?.path === "string" ? body.path : "";
  }
}

const api = {
  secret: null,
  clockOffset: 0, // milliseconds that the server's clock is ahead

  // Omit any credentials in the page's URL, because fetch() rejects them.
  resolve: (path) => location.origin + location.pathname + path,

  headers(writes) {
    const headers = { Accept: "application/json" };
    if (this.secret !== null) {
      const bytes = new TextEncoder().encode(`vtrr:${this.secret}`);
      headers.Authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
    }
    if (writes) headers["Content-Type"] = "application/json";
    if (writes && site.csrf) headers[site.csrfHeader] = site.csrf;
    return headers;
  },

  // The body is JSON text, so that large numbers keep all their digits.
  async request(path, { body, signal } = {}) {
    const timeout = AbortSignal.timeout(REQUEST_TIMEOUT);
    const response = await fetch(this.resolve(path), {
      method: body === undefined ? "GET" : "POST",
      headers: this.headers(body !== undefined),
      body,
      cache: "no-store",
      redirect: "error",
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    const data = await response.json().catch(() => null);
    if (!response.ok) throw new ApiError(response.status, data);
    if (data === null) throw new Error("The response is not JSON.");
    this.clockOffset = (Date.parse(response.headers.get("date")) || Date.now()) - Date.now();
    return data;
  },

  send(queue, verb, body) {
    return this.request(`${queue}/${verb}`, { body: JSON.stringify(body) });
  },
};

// -- messages ---------------------------------------------------------------------

const notify = (text, bad = false) => {
  setText($("message"), text);
  $("toast").classList.toggle("bad", bad);
};

const sentence = (text) => {
  const whole = text.charAt(0).toUpperCase() + text.slice(1);
  return /[.!?]$/.test(whole) ? whole : `${whole}.`;
};

const errorMessage = (error) =>
  sentence(error instanceof ApiError ? error.message : "The server is unavailable.");

const showPollError = (error) =>
  setText($("trouble"), error ? `${errorMessage(error)} This page will keep retrying.` : "");
