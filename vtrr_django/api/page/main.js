// -- the secret -------------------------------------------------------------------

// Accessing sessionStorage throws if storage is disabled.
const withStorage = (work) => {
  try {
    return work(sessionStorage);
  } catch {
    return null;
  }
};

const askForSecret = (problem) => {
  page = null;
  poller.now();
  api.secret = null;
  withStorage((storage) => storage.removeItem(STORAGE_KEY));
  for (const dialog of document.querySelectorAll("dialog[open]")) dialog.close("");
  showPollError(null);
  notify("");
  setText($("as-of"), "");
  show("login", "Log in");
  setText($("secret-error"), problem);
  setAttr($("secret"), "aria-invalid", problem ? "true" : null);
  $("secret").focus();
};

const logIn = async () => {
  api.secret = $("secret").value;
  try {
    await api.request("queues");
  } catch (error) {
    if ([401, 403].includes(error.status)) return askForSecret("The secret is incorrect.");
    return setText($("secret-error"), errorMessage(error));
  }
  if ($("keep").checked) withStorage((storage) => storage.setItem(STORAGE_KEY, api.secret));
  $("secret").value = "";
  route();
  $("title").focus();
};

$("login").addEventListener("submit", (event) => {
  event.preventDefault();
  if ($("secret").value) logIn();
  else askForSecret("Enter the secret.");
});

// Reloading clears the displayed data from memory.
$("forget").addEventListener("click", () => {
  withStorage((storage) => storage.removeItem(STORAGE_KEY));
  location.reload();
});

// -- routing -----------------------------------------------------------------------

const show = (id, title) => {
  for (const item of ["login", "queues", "queue"]) $(item).hidden = item !== id;
  $("forget").hidden = api.secret === null;
  $("all").hidden = id !== "queue";
  setAttr(document.querySelector("main"), "aria-busy", null);
  setText($("title"), title);
  document.title = `${title} · vtrr`;
};

const route = () => {
  const name = /^#\/([\w-]{1,64})$/.exec(location.hash)?.[1];
  notify("");
  if (name) queuePage.open(name);
  page = name ? queuePage : listPage;
  show(name ? "queue" : "queues", name ? `Queue ${name}` : "Queues");
  document.querySelector("main").ariaBusy = "true"; // No data has loaded yet.
  poller.now();
};

window.addEventListener("hashchange", () => {
  if (page === null) return;
  route();
  $("title").focus();
});

document.addEventListener("visibilitychange", () => poller.now());

$("dismiss").addEventListener("click", () => notify(""));

api.secret = withStorage((storage) => storage.getItem(STORAGE_KEY));
if (api.secret !== null || site.open) route();
else askForSecret("");
