// Submit a bulk action's form repeatedly until the action ends. Without JavaScript, the user
// clicks Continue for each chunk.
"use strict";

{
  const form = document.getElementById("vtrr-run");
  const [resume, stop, bar, text, trouble] = ["on", "stop", "bar", "text", "trouble"].map(
    (name) => document.getElementById(`vtrr-run-${name}`)
  );
  const url = form.getAttribute("action");
  let stopping = false;

  class LoggedOut extends Error {}

  // If the session has expired, the response is a login page or a redirect to one.
  const isLogIn = (response, type) =>
    response.type === "opaqueredirect" ||
    response.status === 401 ||
    (response.ok && !(response.headers.get("Content-Type") ?? "").includes(type));

  // Logging in again rotates the CSRF token, so fetch the current one.
  const refreshToken = async () => {
    const response = await fetch(url, { redirect: "manual", cache: "no-store" });
    if (isLogIn(response, "html")) throw new LoggedOut();
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const token = page.querySelector("#vtrr-run [name=csrfmiddlewaretoken]");
    if (!token) return false; // The action has ended, or another user is logged in.
    form.elements.csrfmiddlewaretoken.value = token.value;
    return true;
  };

  const post = () => {
    const body = new FormData(form);
    if (stopping) body.set("stop", "1");
    const headers = { Accept: "application/json" };
    return fetch(url, { method: "POST", body, headers, redirect: "manual" });
  };

  const send = async () => {
    let response = await post();
    if (isLogIn(response, "json") || response.status === 403) {
      if (!(await refreshToken())) return { location: url };
      response = await post();
    }
    if (isLogIn(response, "json")) throw new LoggedOut();
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    return response.json();
  };

  const fail = (reason) => {
    trouble.textContent = reason;
    trouble.hidden = resume.hidden = false;
    stopping = stop.disabled = false;
  };

  const work = async () => {
    trouble.hidden = resume.hidden = true;
    try {
      for (;;) {
        const data = await send();
        if (data.location) {
          window.location.assign(data.location);
          return;
        }
        bar.value = data.percent ?? bar.value; // The progress is unknown during an outage.
        if (!stopping && data.text) text.textContent = data.text;
        if (data.trouble) {
          fail(data.trouble);
          return;
        }
      }
    } catch (error) {
      if (error instanceof LoggedOut) {
        fail(form.dataset.loggedOut);
      } else {
        fail(form.dataset.failed.replace("{error}", () => error.message));
      }
    }
  };

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (event.submitter === stop) {
      stopping = stop.disabled = true;
      text.textContent = form.dataset.stopping;
      if (resume.hidden) return; // The running loop will send the stop request.
    }
    work();
  });

  if ("autostart" in form.dataset) work();
}
