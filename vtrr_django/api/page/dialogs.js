// -- dialogs ----------------------------------------------------------------------

for (const item of document.querySelectorAll("[data-close]"))
  item.addEventListener("click", () => item.closest("dialog").close(""));

// Ask for confirmation. Escape and Cancel resolve to false.
const confirmAction = (title, text, yes) => {
  const dialog = $("sure");
  setText($("sure-title"), title);
  setText($("sure-text"), text);
  setText($("sure-yes"), yes);
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true });
  });
};

$("sure").firstElementChild.addEventListener("submit", (event) => {
  event.preventDefault();
  $("sure").close("yes");
});

// Create a UUIDv7, which makes it safe to repeat a request whose response was lost.
const newId = () => {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  const random = BigInt(bytes[6] << 8 | bytes[7]);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(Date.now()) << 16n | random);
  bytes[6] = bytes[6] & 0x0f | 0x70;
  bytes[8] = bytes[8] & 0x3f | 0x80;
  const hex = [...bytes].map((item) => item.toString(16).padStart(2, "0")).join("");
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
};

class FieldError extends Error {
  constructor(field, message) {
    super(message);
    this.field = field;
  }
}

// Serialize the fields. An invalid number is sent as a string, so that the API explains the error.
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?$/;
const asText = (field) => JSON.stringify(field.value);
const asNumber = ({ value }) => NUMBER.test(value.trim()) ? value.trim() : JSON.stringify(value);
const asJson = ({ name, value }) => {
  try {
    JSON.parse(value);
    return value; // Parsing would round large numbers.
  } catch (error) {
    throw new FieldError(name, `Enter valid JSON. ${error.message}`);
  }
};
const SERIALIZERS = {
  task: asText,
  args: asJson,
  kwargs: asJson,
  partition_key: asText,
  weight: asNumber,
  priority: asNumber,
  delay: asNumber,
};

const enqueueDialog = {
  form: $("enqueue").firstElementChild,
  id: newId(),

  field(name) {
    return Object.hasOwn(SERIALIZERS, name) ? this.form.elements[name] : null;
  },

  // Show an error at its field, or below the form.
  showError(name, message) {
    const field = this.field(name);
    setText(field ? $(`${name}-error`) : $("enqueue-error"), message);
    if (!field) return;
    field.setAttribute("aria-invalid", "true");
    field.focus();
  },

  clearErrors() {
    setText($("enqueue-error"), "");
    for (const name of Object.keys(SERIALIZERS)) {
      setText($(`${name}-error`), "");
      this.field(name).removeAttribute("aria-invalid");
    }
  },

  // Offer to enqueue an unknown task, or withdraw that offer.
  offerAnyway(isOffered) {
    $("unknown-task").hidden = !isOffered;
    $("anyway").checked = false;
  },

  // The API accepts any task, which a remote worker may have. It only checks those for Celery.
  async checkTask(name) {
    if ($("anyway").checked || queuePage.row.celery_queue) return;
    const { tasks } = await api.request(`${queuePage.name}/tasks?task=${encodeURIComponent(name)}`);
    if (tasks.includes(name)) return;
    this.offerAnyway(true);
    const hint = tasks.length ? ` Did you mean ${tasks.map(escapeInvisible).join(" or ")}?` : "";
    throw new FieldError("task",
      `This task is not registered on this server, and has not run in this queue.${hint}`);
  },

  async send() {
    this.clearErrors();
    try {
      const fields = Object.entries(SERIALIZERS).map(
        ([name, write]) => `"${name}": ${write(this.field(name))}`);
      const body = `{"id": "${this.id}", ${fields.join(", ")}}`;
      const path = `${queuePage.name}/jobs`;
      await this.checkTask(this.field("task").value);
      if (!$("enqueue").open) return; // It was cancelled during the check.
      const { ids } = await api.request(path, { body });
      this.id = newId();
      $("enqueue").close();
      notify(`Job ${ids[0]} was enqueued.`);
    } catch (error) {
      if (error instanceof FieldError) this.showError(error.field, error.message);
      else if (error instanceof ApiError) {
        if (error.status === 401 && handleAuthError(error)) return;
        this.showError(/^(?:jobs\[0\]\.)?(\w+)/.exec(error.path)?.[1], error.message);
      } else {
        this.showError("", "The server is unavailable. You can safely press Enqueue again: the job "
          + "will be enqueued only once.");
      }
    }
    poller.now();
  },
};

// Without suggestions, the form still works. The poller reports the outage.
const suggestTasks = async () => {
  const { tasks } = await api.request(`${queuePage.name}/tasks`).catch(() => ({ tasks: [] }));
  $("tasks").replaceChildren(...tasks.map((value) => make("option", { value })));
};

for (const name of Object.keys(SERIALIZERS)) {
  const field = enqueueDialog.field(name);
  field.setAttribute("aria-describedby", `${name}-error`);
  field.after(make("p", { class: "error", id: `${name}-error` }));
}

// Editing the form makes it a different job.
enqueueDialog.form.addEventListener("input", () => {
  enqueueDialog.id = newId();
});

$("task").addEventListener("input", () => enqueueDialog.offerAnyway(false));

enqueueDialog.form.addEventListener("submit", (event) => {
  event.preventDefault();
  if ($("send").ariaBusy) return;
  $("send").ariaBusy = "true";
  enqueueDialog.send().finally(() => { $("send").ariaBusy = null; });
});

$("open-enqueue").addEventListener("click", () => {
  $("enqueue").showModal();
  suggestTasks();
});
