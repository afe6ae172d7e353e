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

// Requeue only the jobs that had failed when the page counted them.
const requeueAll = async (name, { failed: wanted, recent_failures: [newest] }) => {
  const batches = new Set();
  let done = 0, skipped = 0;
  for (let more = true; more && done < wanted;) {
    const limit = Math.min(REQUEUE_BATCH, wanted - done);
    const reply = await api.send(name, "requeue", { limit, failed_until: newest?.failed_at });
    done += reply.ids.length;
    skipped = reply.skipped; // Each request passes the earlier ones again.
    reply.without_callback.forEach((id) => batches.add(id));
    more = reply.ids.length === limit;
    if (more) notify(`Requeued ${number(done)} of ${number(wanted)} in queue ${name}…`);
  }
  const rest = skipped ? ` Skipped ${count(skipped, "stopped or cancelled job")}.` : "";
  return `Requeued ${count(done, "failed job")} in queue ${name}.${rest}${noCallbackNote(batches)}`;
};

// Return a tenant's key, after its name from TENANT_NAMES if it has one.
const tenantLabel = (key) => {
  const name = queuePage.names.get(key);
  return name && name !== key ? `${name} (${key})` : keyName(key);
};

const jobId = named("Job", (row) => row.id, "id");
const task = named("Task", (row) => row.task_name);
const partition = named("Tenant", (row) => tenantLabel(row.partition_key));
const ago = (head, of) => numeric(head, (row) => `${duration(age(of(row)))} ago`);

// A tenant's backlog, or null if it wasn't sampled or was too small to be saved.
const backlog = ({ ready, waiting }, key) => ready === null ? null
  : Object.hasOwn(waiting, key) ? waiting[key]
  : Object.keys(waiting).length < TOP_BACKLOGS ? 0 : null;

// Put the current backlog in the last minute, if its sample is missing or smaller.
const withCurrentBacklog = (minutes, ready, busiest) => {
  const last = minutes.at(-1);
  if (!last || ready <= (last.ready ?? 0)) return minutes;
  const waiting = Object.fromEntries(busiest.filter((row) => row.ready).slice(0, TOP_BACKLOGS)
    .map((row) => [row.partition_key, row.ready]));
  return [...minutes.slice(0, -1), { ...last, ready, waiting }];
};

const queuePage = {
  name: "",
  row: null, // the queue's counts
  key: "", // the tenant being searched for
  names: new Map(), // the tenants' names by key
  slots: Array(MAX_SERIES).fill(null), // the tenant that has each colour

  facts: Object.entries(STATS).map(([label, of]) => {
    const shown = make("dd");
    $("facts").append(make("div", {}, make("dt", {}, label), shown));
    return (row) => setText(shown, of(row));
  }),
  finished: new Chart("ended"),
  waiting: new Chart("waiting"),
  partitions: new Table("partitions", (row) => row.partition_key, [
    partition,
    state("State", (row) => row.state),
    numeric("Ready", (row) => number(row.ready)),
    numeric("Scheduled", (row) => number(row.scheduled)),
    numeric("Running / limit", (row) =>
      `${number(row.leased)} / ${row.limit === null ? "∞" : number(row.limit)}`),
    numeric("Rate", (row) => row.rate ?? "∞"),
    numeric("Share", (row) => number(row.share)),
    numeric("Oldest wait", (row) =>
      row.oldest_ready_at ? duration(age(row.oldest_ready_at)) : EMPTY),
    button((row) => (row.paused ? "Resume" : "Pause"),
      (row) => `tenant ${tenantLabel(row.partition_key)}`,
      (row) => setPaused(queuePage.name, row.paused ? "resume" : "pause", row.partition_key)),
  ]),
  failures: new Table("failures", (row) => row.id, [
    jobId,
    task,
    partition,
    multiline("Reason", (row) => row.reason || EMPTY),
    ago("Failed", (row) => row.failed_at),
    button(() => "Requeue", (row) => `job ${row.id}`, (row) => requeueOne(queuePage.name, row.id)),
  ]),
  runs: new Table("runs", (row) => row.id, [
    jobId,
    task,
    partition,
    named("Worker", (row) => row.worker_id || EMPTY),
    ago("Completed", (row) => row.completed_at),
    numeric("Run time", (row) => duration(row.runtime)),
  ]),

  open(name) {
    if (name === this.name) return;
    this.name = name;
    this.key = $("key").value = "";
    this.slots.fill(null);
    enqueueDialog.offerAnyway(false);
    for (const table of [this.partitions, this.failures, this.runs]) table.show([]);
  },

  async load(request) {
    const { name, key } = this;
    // A key can have spaces around it, so they are only removed if nothing matches.
    const search = async (term) => {
      const only = term ? `&partition_key=${encodeURIComponent(term)}` : "";
      const found = await request(`${name}/partitions?limit=${MAX_TENANTS}${only}`);
      if (found.partitions.length || !term) return found;
      if (term !== term.trim()) return search(term.trim());
      return request(`${name}/partitions?limit=${MAX_TENANTS}&name=${encodeURIComponent(term)}`);
    };
    const [all, stats, busiest, matches] = await Promise.all([
      request("queues?include=counts"),
      request(`${name}/stats`),
      search(""),
      key && search(key),
      isStale(name) && loadMinutes(name, request),
    ]);
    const row = all.queues.find((item) => item.queue === name);
    const found = matches || busiest;
    return () => {
      const { minutes, names } = minutesOf.get(name);
      this.names = new Map(Object.entries(
        { ...names, ...stats.tenant_names, ...busiest.tenant_names, ...found.tenant_names }));
      this.show({ ...row, ...stats }, found.partitions,
        withCurrentBacklog(minutes, stats.ready, busiest.partitions));
    };
  },

  show(row, partitions, minutes) {
    this.row = row;
    showState($("state"), row.state);
    setText($("engine"), `Engine: ${row.engine}${row.celery_queue ? ", run by Celery" : ""}`);
    setText($("pause"), row.paused ? "Resume queue" : "Pause queue");
    setText($("requeue"), `Requeue all failed (${number(row.failed)})…`);
    setAttr($("requeue"), "aria-disabled", row.failed ? null : "true");
    setText($("note"), row.trouble ?? row.note);
    for (const show of this.facts) show(row);
    this.finished.show(minutes, finished(minutes), finishedSummary(minutes), "per minute");
    this.waiting.show(minutes, this.backlogSeries(minutes),
      "Ready jobs for the busiest tenants. Gaps mean no data.", "ready");
    this.partitions.show(partitions);
    this.failures.show(row.recent_failures);
    this.runs.show(row.recent_runs);
    setText($("partitions-about"), this.about(partitions.length));
    setText($("failures-about"), row.recent_failures.length ? "" : "No failed jobs.");
    setText($("runs-about"), row.recent_runs.length ? "" : "No completed jobs.");
  },

  about(shown) {
    if (this.key) return shown ? "" : "No matching tenants.";
    if (shown < MAX_TENANTS) return shown ? "" : "No tenants have jobs.";
    return `Showing the ${shown} tenants with the most ready jobs. Search to find others.`;
  },

  // Return a series per tenant. A tenant keeps its colour while it stays in the chart.
  backlogSeries(minutes) {
    const sums = new Map();
    for (const { waiting } of minutes)
      for (const [key, ready] of Object.entries(waiting))
        sums.set(key, (sums.get(key) ?? 0) + ready);
    const longest = [...sums.keys()].sort((a, b) => sums.get(b) - sums.get(a)).slice(0, MAX_SERIES);
    const fresh = longest.filter((key) => !this.slots.includes(key));
    this.slots = this.slots.map((key) => (longest.includes(key) ? key : fresh.shift() ?? null));
    const series = [...this.slots.entries()].filter(([, key]) => key !== null).map(
      ([slot, key]) => ({
        label: escapeInvisible(tenantLabel(key)),
        css: `s${slot + 1}`,
        values: minutes.map((item) => backlog(item, key)),
      }));
    const rest = minutes.map((item, index) => item.ready === null ? null
      : Math.max(0, item.ready - series.reduce((sum, { values }) => sum + values[index], 0)));
    if (rest.some((value) => value) || !series.length)
      series.push({
        label: series.length ? "Other tenants" : "All tenants", css: "rest", values: rest,
      });
    return series;
  },
};

$("pause").addEventListener("click", ({ currentTarget }) =>
  runAction(currentTarget, () => setPaused(queuePage.name, queuePage.row.paused ? "resume" : "pause")));

$("requeue").addEventListener("click", async ({ currentTarget }) => {
  const { name, row } = queuePage;
  if (currentTarget.ariaBusy || currentTarget.ariaDisabled) return;
  const what = count(row.failed, "failed job");
  const text = "Each job will run again with its retry count reset, unless it was stopped or cancelled.";
  if (await confirmAction(`Requeue ${what} in queue ${name}?`, text, `Requeue ${what}`))
    runAction($("requeue"), () => requeueAll(name, row));
});

$("find").addEventListener("submit", (event) => {
  event.preventDefault();
  queuePage.key = $("key").value;
  poller.now();
});
