// -- the page of all queues -------------------------------------------------------

const oldestWait = (row) => (row.ready ? duration(row.oldest_wait_seconds) : EMPTY);

const minutesOf = new Map(); // by queue: {at, minutes}

const loadMinutes = async (queue, request) => {
  const { minutes, tenant_names: names } = await request(`${queue}/minutes`);
  minutesOf.set(queue, { at: Date.now(), minutes, names });
};

const since = (queue) => Date.now() - (minutesOf.get(queue)?.at ?? 0);
const isStale = (queue) => since(queue) > CHART_INTERVAL;

const listPage = {
  table: new Table("list", (row) => row.queue, [
    {
      head: "Queue",
      make(cell) {
        const link = cell.appendChild(make("a"));
        const engine = cell.appendChild(make("small"));
        return ({ queue, engine: kind }) => {
          setText(link, queue);
          setAttr(link, "href", `#/${queue}`);
          setText(engine, kind);
        };
      },
    },
    {
      head: "State",
      make(cell) {
        const shown = cell.appendChild(make("span"));
        const trouble = cell.appendChild(make("small", { class: "wide" }));
        return (row) => {
          showState(shown, row.state);
          setText(trouble, row.trouble ?? "");
        };
      },
    },
    numeric("Ready", (row) => number(row.ready)),
    numeric("Scheduled", (row) => number(row.scheduled)),
    numeric("Running", (row) => number(row.claimed)),
    numeric("Failed", (row) => number(row.failed)),
    numeric("Completed", (row) => number(row.completed)),
    numeric("Oldest wait", oldestWait),
    numeric("Workers", (row) => number(row.workers)),
    {
      head: "Last hour",
      css: "hour",
      make(cell) {
        const svg = cell.appendChild(canvas("spark"));
        const total = cell.appendChild(make("span", { class: "n" }));
        return ({ queue }) => {
          const { minutes } = minutesOf.get(queue) ?? { minutes: [] };
          plot(svg, times(minutes), finished(minutes));
          setAttr(svg, "aria-label", `Jobs finished per minute: ${finishedSummary(minutes)}`);
          setText(total, number(minutes.reduce((sum, item) => sum + item.completed, 0)));
        };
      },
    },
  ]),

  async load(request) {
    const { queues } = await request("queues?include=counts");
    const available = queues.filter((item) => !item.trouble).map((item) => item.queue);
    const stale = available.filter(isStale).sort((a, b) => since(b) - since(a));
    await Promise.all(stale.slice(0, MAX_CHARTS).map((item) => loadMinutes(item, request)));
    return () => {
      this.table.show(queues);
      $("no-queues").hidden = queues.length > 0;
      $("list-help").hidden = queues.length === 0;
    };
  },
};
