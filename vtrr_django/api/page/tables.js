// -- tables -----------------------------------------------------------------------

// Rows must not move while the user is pointing at, selecting or focusing them.
const isInUse = (table) => {
  const selection = getSelection();
  return table.matches(":hover, :focus-within")
    || (!selection.isCollapsed && table.contains(selection.anchorNode));
};

// A column has a header, a class, and a function that sets up a cell and returns its renderer.
const text = (head, of, css = "") => ({ head, css, make: (cell) => (row) => setText(cell, of(row)) });

const numeric = (head, of) => text(head, of, "n");

// Names are never cut, because they often differ only at the end. Lines break between their parts.
const named = (head, of, css = "") => ({
  head,
  css,
  make(cell) {
    const shown = cell.appendChild(make("bdi", { dir: "auto" }));
    return (row) => {
      const name = escapeInvisible(of(row));
      if (shown.textContent === name) return;
      shown.replaceChildren(...name.split(/(?<=[._:])(?=\w)/).flatMap((part) => [part, make("wbr")]));
    };
  },
});

// A message keeps its lines and spaces. The tooltip has any lines that don't fit.
const multiline = (head, of) => ({
  head,
  css: "wide",
  make(cell) {
    const shown = cell.appendChild(make("bdi", { dir: "auto" }));
    return (row) => {
      const lines = of(row).trim().replaceAll("\r\n", "\n").replace(/[^ \t\n]+/g, escapeInvisible);
      setText(shown, lines);
      setAttr(shown, "title", lines);
    };
  },
});

const state = (head, of) => ({
  head,
  css: "",
  make(cell) {
    const shown = cell.appendChild(make("span"));
    return (row) => showState(shown, of(row));
  },
});

const showState = (element, current) => {
  setText(element, current.replace("_", " "));
  setAttr(element, "class", `state ${current}`);
};

const button = (label, about, press) => ({
  head: "Action",
  css: "action",
  make(cell) {
    let current;
    const element = cell.appendChild(make("button", { type: "button" }));
    element.addEventListener("click", () => runAction(element, () => press(current)));
    return (row) => {
      current = row;
      setText(element, label(row));
      setAttr(element, "aria-label", `${label(row)} ${about(row)}`);
    };
  },
});

class Table {
  // key returns a row's identity. The first column is the row header.
  constructor(id, key, columns) {
    const heads = columns.map(({ head, css }) =>
      make("th", { scope: "col", role: "columnheader", class: css }, head));
    this.key = key;
    this.columns = columns;
    this.entries = new Map();
    this.body = make("tbody", { role: "rowgroup" });
    // The roles are explicit because the card layout on phones removes the implicit ones.
    populate($(id), { role: "table" }, [
      make("thead", { role: "rowgroup" }, make("tr", { role: "row" }, ...heads)),
      this.body,
    ]);
  }

  show(rows) {
    const table = this.body.parentElement;
    const wanted = new Map(rows.map((row) => [this.key(row), row]));
    table.hidden = !rows.length && !table.contains(document.activeElement);
    for (const [key, entry] of this.entries) if (!wanted.has(key)) this.remove(key, entry);
    table.hidden = !rows.length;
    for (const [key, row] of wanted) (this.entries.get(key) ?? this.add(key)).show(row);
    if (!isInUse(table)) this.sort([...wanted.keys()]);
  }

  add(key) {
    const row = make("tr", { role: "row" });
    const shows = this.columns.map(({ head, css, make: fill }, index) => {
      const tag = index ? "td" : "th";
      const role = index ? "cell" : "rowheader";
      const cell = make(tag, { role, class: css, "data-head": head });
      if (!index) cell.scope = "row";
      row.append(cell);
      return fill(cell);
    });
    const entry = { row, show: (data) => shows.forEach((show) => show(data)) };
    this.entries.set(key, entry);
    this.body.append(row);
    return entry;
  }

  remove(key, { row }) {
    if (row.contains(document.activeElement)) {
      // Keep the keyboard focus in or near the table.
      const next = row.nextElementSibling ?? row.previousElementSibling;
      const title = this.body.parentElement.getAttribute("aria-labelledby");
      (next?.querySelector("button, a") ?? $(title)).focus({ preventScroll: true });
    }
    row.remove();
    this.entries.delete(key);
  }

  sort(keys) {
    let place = this.body.firstElementChild;
    for (const key of keys) {
      const { row } = this.entries.get(key);
      if (row === place) place = place.nextElementSibling;
      else this.body.insertBefore(row, place);
    }
  }
}
