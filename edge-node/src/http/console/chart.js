// Draws the elements that have a data-chart attribute (see chart.rs), and keeps them up to date.
(() => {
  "use strict";
  const COLORS = 6, SECOND = 1000, MINUTE = 60 * SECOND, DAY = 1440 * MINUTE;
  const FONT = "12px system-ui, sans-serif";
  const charts = new Map();

  const make = (tag, className, textContent = "") => Object.assign(document.createElement(tag), { className, textContent });
  const date = (ms, options) => new Date(ms).toLocaleString(undefined, options);

  function number(value, digits = 12) {
    const size = Math.abs(value), notation = size >= 1e15 || (size > 0 && size < 1e-6) ? "scientific" : "standard";
    return (value || 0).toLocaleString("en", { maximumSignificantDigits: digits, notation });
  }

  // Formats a value in the largest unit that it reaches.
  const scaled = units => value => {
    const [size, name] = units.findLast(([size]) => Math.abs(value) >= size) ?? units[0];
    return `${number(value / size, 4)} ${name}`;
  };

  const UNITS = {
    number: { format: number },
    count: {
      format: number,
      incrs: Array.from({ length: 16 }, (_, power) => [1, 2, 5].map(step => step * 10 ** power)).flat(),
      fromZero: true,
    },
    bytes: {
      format: scaled(["B", "KiB", "MiB", "GiB", "TiB"].map((name, power) => [1024 ** power, name])),
      incrs: Array.from({ length: 56 }, (_, power) => 2 ** power),
      fromZero: true,
    },
  };
  const states = words => ({ format: value => words[Math.abs(value)], incrs: [1], range: [-.15, 1.15], paths: uPlot.paths.stepped({ align: 1 }) });

  function valueRange(unit, min, max) {
    if (unit.range) return unit.range;
    if (min == null || (min === 0 && max === 0)) return [0, 1];
    if (unit.fromZero) min = Math.min(min, 0);
    // uPlot finds no ticks in a range that is tiny compared with its values.
    const size = Math.max(Math.abs(min), Math.abs(max));
    const margin = max - min > size * 1e-9 ? (max - min) / 10 : size / 20;
    return [min >= 0 ? Math.max(min - margin, 0) : min - margin, max + margin];
  }

  // Labels in the browser's time zone and language, with the date or the year below wherever it changes.
  function timeLabels(plot, ticks, axis, space, step) {
    const day = { month: "short", day: "numeric" }, year = { year: "numeric" };
    const clock = { hour: "numeric", minute: "2-digit" };
    if (step < MINUTE) clock.second = "2-digit";
    if (step < SECOND) clock.fractionalSecondDigits = 3;
    const [upper, lower] = step >= 365 * DAY ? [year] : step >= DAY ? [day, year] : [clock, day];
    return ticks.map((tick, at) => {
      const isNew = lower && (at === 0 || date(tick, lower) !== date(ticks[at - 1], lower));
      return date(tick, upper) + (isNew ? `\n${date(tick, lower)}` : "");
    });
  }

  function labelWidth({ ctx }, labels) {
    ctx.save();
    ctx.font = FONT;
    const width = Math.max(16, ...(labels ?? []).map(label => ctx.measureText(label ?? "").width));
    ctx.restore();
    return Math.ceil(width) + 12;
  }

  // A value between two gaps has no line, so it needs a dot.
  function isolated({ data }, series, areAllShown) {
    const values = data[series], isAlone = at => values[at] != null && values[at - 1] == null && values[at + 1] == null;
    return areAllShown ? null : [...values.keys()].filter(isAlone);
  }

  class Chart {
    // The visible range, and the time that a key or a finger has selected. Both survive updates.
    zoom = null;
    selected = null;

    constructor(element) {
      this.element = element;
    }

    update() {
      const source = this.element.dataset.chart;
      const title = this.element.closest("figure").querySelector("figcaption").textContent;
      if (source === this.source && title === this.title) return;
      const { unit, times, lines } = JSON.parse(source), labels = lines.map(line => line.label);
      // An update may put a different chart into the same element.
      const shape = JSON.stringify([unit, labels]), isSame = shape === this.shape;
      Object.assign(this, { source, title, shape, labels, times, unit: unit.states ? states(unit.states) : UNITS[unit] });
      this.data = [times, ...lines.map(line => line.values)];
      this.filled = [...times.keys()].filter(at => lines.some(line => line.values[at] != null));
      if (!isSame || this.zoom?.[1] < times[0]) this.zoom = this.selected = null;
      if (!isSame) this.build();
      this.plot.over.setAttribute("aria-label", title);
      this.setZoom(this.zoom);
    }

    build() {
      const hadFocus = this.element.contains(document.activeElement);
      this.plot?.destroy();
      this.area = make("div", "plot");
      this.readout = make("span", "readout");
      this.reset = make("button", "", "Reset zoom");
      this.reset.type = "button";
      this.reset.onclick = () => { this.setZoom(null); this.plot.over.focus(); };
      this.detail = make("a", "", "Open this range");
      const footer = make("div", "legend");
      footer.append(this.readout, this.detail, this.reset);
      this.element.replaceChildren(this.area, footer);
      this.plot = new uPlot(this.options(), this.data, this.area);
      const { over } = this.plot;
      // As a slider, the cursor is announced by screen readers when a key moves it.
      const attributes = { tabindex: 0, role: "slider", "aria-label": this.title, "aria-valuemin": 0,
        "aria-description": "Arrow keys move the cursor. Plus and minus zoom, and Escape resets." };
      for (const [name, value] of Object.entries(attributes)) over.setAttribute(name, value);
      if (hadFocus) over.focus({ preventScroll: true });
      over.onkeydown = event => this.onKey(event);
      over.ondblclick = () => this.setZoom(null);
      over.onpointermove = event => { if (event.pointerType === "mouse") this.selected = null; };
      over.onblur = () => {
        this.selected = null;
        this.plot.setCursor({ left: -10, top: -10 });
      };
      for (const type of ["touchstart", "touchmove"]) over.addEventListener(type, event => this.onTouch(event), { passive: true });
    }

    options() {
      const style = getComputedStyle(this.element), color = name => style.getPropertyValue(name).trim();
      const { unit } = this, grid = { stroke: color("--line"), width: 1 };
      const axis = { stroke: color("--soft"), font: FONT, grid, ticks: { ...grid, size: 4 }, gap: 4 };
      const series = this.labels.map((_, at) => {
        const stroke = color(`--line${at % COLORS}`);
        return { stroke, width: 1.5, ...(unit.paths && { paths: unit.paths }), points: { size: 5, space: 12, fill: stroke, filter: isolated } };
      });
      const onSelect = plot => {
        const { left, width } = plot.select;
        plot.setSelect({ width: 0, height: 0 }, false);
        if (width > 4) this.setZoom([left, left + width].map(x => plot.posToVal(x, "x")));
      };
      return {
        ...this.size(), ms: 1, padding: [8, 36, 0, 0], legend: { show: false }, series: [{}, ...series],
        scales: { x: { range: () => this.zoom ?? this.extent() }, y: { range: (_, min, max) => valueRange(unit, min, max) } },
        axes: [
          { ...axis, size: 40, values: timeLabels, space: (_, __, min, max) => max - min < 15 * SECOND ? 110 : max - min < 15 * MINUTE ? 85 : 70 },
          { ...axis, size: labelWidth, space: 28, ...(unit.incrs && { incrs: unit.incrs }), values: (_, ticks) => ticks.map(tick => unit.format(tick)) },
        ],
        cursor: { y: false, drag: { setScale: false }, points: { size: 9 }, bind: { dblclick: () => null } },
        hooks: { setSelect: [onSelect], setCursor: [plot => this.describe(plot)] },
      };
    }

    size() {
      return { width: Math.max(this.area.clientWidth, 120), height: this.area.clientHeight || 160 };
    }

    extent() {
      const first = this.times[0], last = this.times.at(-1);
      return first < last ? [first, last] : [first - MINUTE, last + MINUTE];
    }

    // Shows a range of time, or everything.
    setZoom(range) {
      const [first, last] = this.extent();
      if (range) range = [Math.max(range[0], first), Math.min(range[1], last)];
      if (range && range[1] - range[0] < 10) range = this.zoom;
      this.zoom = range && (range[0] > first || range[1] < last) ? range : null;
      this.plot.batch(() => this.plot.setData(this.data));
      const address = this.element.closest("[data-zoom]")?.dataset.zoom;
      this.reset.hidden = !this.zoom;
      this.detail.hidden = !(this.zoom && address);
      if (!this.detail.hidden) {
        const [since, until] = this.zoom.map((ms, at) => new Date(Math.max(ms + at, 0)).toISOString());
        this.detail.href = `${address}&since=${since}&until=${until}`;
      }
      if (this.selected != null) this.select(this.selected);
      this.describe(this.plot);
    }

    select(time) {
      this.selected = time;
      this.plot.setCursor({ left: Math.max(this.plot.valToPos(time, "x"), 0), top: 1 });
    }

    // The position in `filled` of the point at the cursor, or else of the last visible one.
    position(plot) {
      const index = this.selected != null ? plot.valToIdx(this.selected) : plot.cursor.idx;
      const time = index == null ? (this.zoom ?? this.extent())[1] : this.times[index];
      return Math.max(this.filled.findLastIndex(at => this.times[at] <= time), 0);
    }

    describe(plot) {
      const position = this.position(plot), index = plot.cursor.idx;
      const at = this.selected == null && index != null && index < this.times.length ? index : this.filled[position];
      const entries = this.labels.map((label, line) => {
        const value = this.data[line + 1][at], entry = make("span", `line${line % COLORS}`);
        entry.append(make("bdi", "", label), " ", make("b", "", value == null ? "no data" : this.unit.format(value)));
        return entry;
      });
      entries.push(make("span", "soft", date(this.times[at])));
      this.readout.replaceChildren(...entries);
      plot.over.setAttribute("aria-valuemax", this.filled.length - 1);
      plot.over.setAttribute("aria-valuenow", position);
      plot.over.setAttribute("aria-valuetext", entries.map(entry => entry.textContent).join(", "));
    }

    onKey(event) {
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      const count = this.filled.length, page = Math.ceil(count / 10);
      const step = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -page, PageUp: page, Home: -count, End: count }[event.key];
      const factor = { "+": .5, "=": .5, "-": 2 }[event.key];
      if (!step && !factor && event.key !== "Escape") return;
      event.preventDefault();
      const position = Math.min(Math.max(this.position(this.plot) + (step ?? 0), 0), count - 1);
      const time = this.selected = this.times[this.filled[position]], range = this.zoom ?? this.extent();
      // The visible range follows the cursor.
      const shift = Math.min(time - range[0], 0) + Math.max(time - range[1], 0);
      this.setZoom(event.key === "Escape" ? null : range.map(edge => time + (edge + shift - time) * (factor ?? 1)));
    }

    // One finger moves the cursor. Two zoom and pan, each keeping the time that it first touched.
    onTouch({ type, targetTouches }) {
      const { left, width } = this.plot.over.getBoundingClientRect();
      const xs = [...targetTouches].map(touch => Math.min(Math.max(touch.clientX - left, 0), width));
      const times = xs.map(x => this.plot.posToVal(x, "x"));
      if (type === "touchstart") this.touched = times;
      if (xs.length === 1) return this.select(this.times[this.plot.valToIdx(times[0])]);
      const perPixel = (this.touched[1] - this.touched[0]) / (xs[1] - xs[0]), start = this.touched[0] - xs[0] * perPixel;
      this.selected = null;
      if (perPixel > 0 && perPixel < Infinity) this.setZoom([start, start + width * perPixel]);
    }
  }

  // The observer also reports the removal of an element. uPlot listens to the window until it is destroyed.
  function refit() {
    for (const [element, chart] of charts) {
      if (element.isConnected) {
        const size = chart.size();
        if (size.width !== chart.plot.width || size.height !== chart.plot.height) chart.plot.setSize(size);
      } else {
        observer.unobserve(element);
        chart.plot.destroy();
        charts.delete(element);
      }
    }
  }
  const observer = new ResizeObserver(refit);

  // A canvas does not follow the style sheet by itself.
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
    for (const chart of charts.values()) {
      chart.build();
      chart.setZoom(chart.zoom);
    }
  });

  window.drawChart = element => {
    if (!element.isConnected) return;
    const chart = charts.get(element) ?? new Chart(element);
    chart.update();
    if (charts.has(element)) return;
    charts.set(element, chart);
    observer.observe(element);
    refit();
  };
})();
