// @ts-check
// A figure with its course over the last three minutes.

/** The figures that have a plot. @typedef {"writes_per_s" | "reads_per_s" | "commit_micros_p50" | "commit_micros_p99"} Figure */
/** Figures of one moment; `null`: not known. @typedef {{ at_ms: number } & Record<Figure, number | null>} Sample */

/** How far plots go back, in milliseconds. */
const WINDOW = 180_000;
/** The plot's own units: it is stretched to the size of its place. */
const [WIDTH, HEIGHT] = [300, 60];

class Plot {
  /**
   * @param {string} id of its `figure`
   * @param {(value: number) => string} format
   * @param {number} floor the end of the scale is never lower, so that little does not look like much
   */
  constructor(id, format, floor) {
    const figure = at(id);
    this.format = format;
    this.floor = floor;
    this.value = element("p", "value", "–");
    this.scale = element("p", "scale", SPACE);
    const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
    svg.setAttribute("viewBox", `0 0 ${WIDTH} ${HEIGHT}`);
    svg.setAttribute("preserveAspectRatio", "none");
    svg.setAttribute("aria-hidden", "true");
    this.paths = ["area", "second", "first"].map((name) => {
      const path = document.createElementNS(svg.namespaceURI, "path");
      path.setAttribute("class", name);
      return svg.appendChild(path);
    });
    figure.append(this.value, this.scale, svg);
  }

  /** @param {Sample[]} samples @param {Figure} first has an area below its line @param {Figure} [second] */
  show(samples, first, second) {
    const latest = samples.at(-1);
    const value = latest?.[first] ?? null;
    setText(this.value, value === null ? "–" : this.format(value));
    const figures = second ? [first, second] : [first];
    const highest = Math.max(0, ...samples.flatMap((sample) => figures.map((figure) => sample[figure] ?? 0)));
    const top = stepAbove(Math.max(this.floor, highest));
    const last = second && latest?.[second];
    setText(this.scale, last ? `p99 ${this.format(last)}` : highest ? `peak ${this.format(highest)}` : SPACE);
    /** @param {Figure} figure */
    const points = (figure) => samples.flatMap((sample) => {
      const value = sample[figure];
      const x = WIDTH * (1 - ((latest?.at_ms ?? 0) - sample.at_ms) / WINDOW);
      return value === null ? [] : [`${x.toFixed(1)} ${(HEIGHT - 1 - (HEIGHT - 3) * (value / top)).toFixed(1)}`];
    });
    const line = points(first);
    const area = line.length > 1 ? `M${line[0]?.split(" ")[0]} ${HEIGHT}L${line.join("L")}L${WIDTH} ${HEIGHT}Z` : "";
    const lines = [second ? points(second) : [], line].map((line) => (line.length > 1 ? `M${line.join("L")}` : ""));
    [area, ...lines].forEach((path, place) => this.paths[place]?.setAttribute("d", path));
  }
}

/** The next of 1, 1.5, 2, 3, 5, 7, 10, 15 and so on: the scale seldom changes. @param {number} value */
function stepAbove(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 1.5, 2, 3, 5, 7].find((step) => step * unit >= value) ?? 10);
}
