// Add a "select all" checkbox, continue long actions, and prevent double submissions, whose second
// response would hide the first one's message.
"use strict";

// After Back, browsers restore checkboxes by position, which could select different jobs.
// Turning autocomplete off prevents that.
for (const form of document.querySelectorAll(".vtrr form[method=post], #changelist-form")) {
  form.autocomplete = "off";
}

// The listener is on the document because refresh.js replaces the forms.
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!form.matches(".vtrr form[method=post]:not(#vtrr-run)")) return;
  if (event.submitter?.formMethod === "dialog") return; // Nothing is sent.
  if (form.dataset.vtrrSent) event.preventDefault();
  form.dataset.vtrrSent = "1";
});
// A page restored from the back/forward cache can be submitted again.
window.addEventListener("pageshow", () => {
  for (const form of document.querySelectorAll("form[data-vtrr-sent]")) delete form.dataset.vtrrSent;
});

// An action that takes several requests continues by itself. Without JavaScript, the user clicks
// Continue.
document.querySelector("form[data-vtrr-continue]")?.requestSubmit();

for (const all of document.querySelectorAll("input[data-vtrr-all]")) {
  const others = [...all.form.querySelectorAll(`input[name="${all.dataset.vtrrAll}"]`)];
  all.hidden = false;
  all.addEventListener("change", () => {
    for (const checkbox of others) checkbox.checked = all.checked;
  });
  for (const checkbox of others) {
    checkbox.addEventListener("change", () => {
      all.checked = others.every((other) => other.checked);
    });
  }
}
