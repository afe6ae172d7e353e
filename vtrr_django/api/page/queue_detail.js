// -- the page of one queue --------------------------------------------------------

const STATS = {
  Ready: (row) => number(row.ready),
  Scheduled: (row) => number(row.scheduled),
  Running: (row) => number(row.claimed),
  Failed: (row) => number(row.failed),
  Completed: (row) => number(row.completed),
  "Oldest wait": oldestWait,
  Workers: (row) => number(row.workers),
};

const setPaused = async (name, verb, key = null) => {
  await api.send(name, verb, key === null ? {} : { partition_key: key });
  const what = key === null ? `Queue ${name}` : `Tenant ${quoted(tenantLabel(key))}`;
  return `${what} was ${verb}d.`;
};

const noCallbackNote = (batches) =>
  batches.size ? ` These batches will not call back again: ${[...batches].join(", ")}.` : "";

const requeueOne = async (name, id) => {
  const { ids, without_callback } = await api.send(name, "requeue", { ids: [id] });
  const result = ids.length ? "was requeued" : "is no longer a failed job";
  return `Job ${quoted(id)} ${result}.${noCallbackNote(new Set(without_callback))}`;
};

// Requeue only the confirmed number, oldest first, which excludes jobs that fail again.
const requeueAll = async (name, wanted) => {
  const batches = new Set();
  let done = 0, skipped = 0;
  for (let more = true; more && done < wanted;) {
    const limit = Math.min(REQUEUE_BATCH, wanted - done);
    const reply = await api.send(name, "requeue", { limit });
    done += reply.ids.length;
    skipped = reply.skipped; // Each request passes the earlier ones again.
    reply.without_callback.forEach((id) => batches.add(id));
    more = reply.ids.length === limit;
    if (more) notify(`Requeued ${number(done)} of ${number(wanted)} in queue ${name}…`);
  }
  const rest = skipped ? ` Skipped ${count(skipped, "stopped or cancelled job")}.` : "";
  return `Requeued ${count(done, "failed job")} in queue ${name}.${rest}${noCallbackNote(batches)}`;
};

$("pause").addEventListener("click", ({ currentTarget }) =>
  runAction(currentTarget, () => setPaused(queuePage.name, queuePage.row.paused ? "resume" : "pause")));

$("requeue").addEventListener("click", async ({ currentTarget }) => {
  const { name, row } = queuePage;
  if (currentTarget.ariaBusy || currentTarget.ariaDisabled) return;
  const what = count(row.failed, "failed job");
  const text = "Each job will run again with its retry count reset, unless it was stopped or cancelled.";
  if (await confirmAction(`Requeue ${what} in queue ${name}?`, text, `Requeue ${what}`))
    runAction($("requeue"), () => requeueAll(name, row.failed));
});

$("find").addEventListener("submit", (event) => {
  event.preventDefault();
  queuePage.key = $("key").value;
  poller.now();
});
