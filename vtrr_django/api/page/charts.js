// -- charts ------------------------------------------------------------------------

const STEP = 10;
const HEIGHT = 120;

const highest = (times, series) => {
  const height = (index) => series.reduce((sum, { values }) => sum + (values[index] ?? 0), 0);
  return Math.max(0, ...times.map((_, index) => height(index)));
};

// Draw a stacked column for each time. Each series is {label, css, values}, bottom first.
const plot = (svg, times, series) => {
  const drawn = JSON.stringify([times, series]);
  if (svg.vtrrDrawn === drawn) return;
  svg.vtrrDrawn = drawn;
  const scale = HEIGHT / (highest(times, series) || 1);
  const columns = times.map((time, index) => {
    const parts = series.filter(({ values }) => values[index]).map(
      ({ label, values }) => `${label} ${number(values[index])}`);
    const x = index * STEP;
    const column = draw("g", {}, draw("title", {}, `${time}: ${parts.join(", ") || "no jobs recorded"}`),
      draw("rect", { class: "hit", x, y: 0, width: STEP, height: HEIGHT }));
    let top = HEIGHT;
    for (const { css, values } of series) {
      if (!values[index]) continue;
      const height = Math.max(1, values[index] * scale); // Keep small values visible.
      top = Math.max(0, top - height);
      column.append(draw("rect", { class: css, x: x + 1, y: top, width: STEP - 2, height }));
    }
    return column;
  });
  svg.setAttribute("viewBox", `0 0 ${STEP * times.length} ${HEIGHT}`);
  svg.replaceChildren(...columns);
};

const canvas = (css) =>
  draw("svg", { class: css, role: "img", preserveAspectRatio: "none", focusable: "false" });

const finished = (minutes) => [
  { label: "Completed", css: "s1", values: minutes.map((item) => item.completed) },
  { label: "Failed", css: "bad", values: minutes.map((item) => item.failed) },
];

const finishedSummary = (minutes) => {
  const [completed, failed] = finished(minutes).map(
    ({ values }) => values.reduce((sum, item) => sum + item, 0));
  return `${number(completed)} completed and ${number(failed)} failed in the last hour.`;
};

const times = (minutes) => minutes.map((item) => clock(item.at));

// A chart with its labels, legend and data table.
class Chart {
  constructor(id) {
    const root = $(id);
    this.title = root.querySelector("h2").textContent;
    this.about = root.querySelector("figcaption p");
    this.top = make("p", { "aria-hidden": "true" });
    this.svg = canvas("columns");
    setAttr(this.svg, "aria-label", this.title);
    this.ends = [make("span"), make("span")];
    this.legend = make("ul", { class: "legend" });
    const region = { class: "scroll", tabindex: 0, role: "region", "aria-label": this.title };
    this.numbers = make("div", region);
    this.details = make("details", {}, make("summary", {}, "Show data"), this.numbers);
    this.details.addEventListener("toggle", () => this.tabulate());
    root.append(this.top, this.svg, make("p", { class: "ends", "aria-hidden": "true" },
      ...this.ends), this.legend, this.details);
  }

  show(minutes, series, about, unit) {
    const labels = times(minutes);
    this.data = [labels, series];
    plot(this.svg, labels, series);
    setAttr(this.svg, "aria-label", `${this.title}. ${about}`);
    setText(this.about, about);
    setText(this.top, `Peak: ${number(highest(labels, series))} ${unit}`);
    this.ends.forEach((item, index) => setText(item, labels.at(-index) ?? ""));
    const names = series.map(({ label, css }) => make("li", {},
      draw("svg", { viewBox: "0 0 10 10", "aria-hidden": "true" },
        draw("rect", { class: css, width: 10, height: 10 })), make("bdi", {}, label)));
    this.legend.replaceChildren(...names);
    this.tabulate();
  }

  tabulate() {
    if (!this.details.open || !this.data || this.tabulated === this.svg.vtrrDrawn) return;
    this.tabulated = this.svg.vtrrDrawn;
    const [labels, series] = this.data;
    const heads = ["Time", ...series.map(({ label }) => label)];
    const rows = labels.map((label, index) => make("tr", {},
      make("th", { scope: "row" }, label),
      ...series.map(({ values }) => make("td", { class: "n" }, number(values[index])))));
    this.numbers.replaceChildren(make("table", { "aria-label": `${this.title}: data` },
      make("thead", {}, make("tr", {}, ...heads.map((head) => make("th", { scope: "col" }, head)))),
      make("tbody", {}, ...rows)));
  }
}
