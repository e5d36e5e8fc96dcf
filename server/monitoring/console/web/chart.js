// Draws a line chart of the last hour of one or two statistics: the server's history, followed by the live values.

const SPAN_MS = 60 * 60 * 1000
const MIN_SPAN_MS = 60 * 1000
const GAP_MS = 15000 // a line is interrupted between points further apart than this; history points are 10 s apart
const REDUCED_MOTION_MS = 10000 // redraw interval for users who prefer reduced motion
const HEIGHT = 120
const LEFT = 44
const DIGIT_WIDTH = 7
const BOTTOM = 16
const TOP = 8

const REDUCED_MOTION = matchMedia("(prefers-reduced-motion: reduce)")

function svgElement(tag, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag)
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value)
  element.textContent = text
  return element
}

// Rounds `value` up to a round number for the top of the y-axis.
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value))
  return [1, 2, 3, 4, 6, 8, 10].map((step) => step * power).find((step) => step >= value * 0.999)
}

// Returns round ends for a y-axis that covers `low` to `high`, and is at least `span` long.
function zoomedAxis(low, high, span) {
  const step = ceiling(Math.max(high - low, span)) / 5
  const bottom = Math.floor(low / step) * step
  return [bottom, Math.ceil(Math.max(high, bottom + span) / step) * step]
}

class Chart {
  // Each of `lines` has a `name`, the `field` that holds its value in events and in the history, and a `text` function
  // that formats the value. The y-axis extends to at least `floor`. With `isZoomed`, it covers only the range of the
  // values instead of starting at 0, so that a small change of a large value is visible.
  constructor(figure, lines, floor, { isZoomed = false } = {}) {
    this.isZoomed = isZoomed
    this.floor = floor
    this.points = []
    this.drawn = 0
    this.isExpired = false // whether the last point is too old to be called "now"
    const keys = createElement("span", "keys")
    figure.querySelector("figcaption").append(keys)
    this.lines = lines.map(({ name, field, text }, index) => {
      const style = index ? "line second" : "line"
      const sample = svgElement("svg", { viewBox: "0 0 22 8", "aria-hidden": "true" })
      sample.append(svgElement("path", { class: style, d: "M0 4H22" }))
      const value = createElement("b", "", UNKNOWN)
      keys.append(createElement("span", "key", sample, `${name} `, value))
      return { style, field, text, value }
    })
    const label = `${figure.querySelector("h2").textContent} in the last hour`
    this.svg = svgElement("svg", { class: "chart", role: "img", "aria-label": label })
    figure.append(this.svg)
    new ResizeObserver(() => this.draw()).observe(figure)
  }

  // Replaces the points of the period that `history` covers. The server's clock may differ from the browser's.
  setHistory(history) {
    const offset = Date.now() - history.now * 1000
    const past = history.at.map((at, index) => ({
      at: at * 1000 + offset,
      values: this.lines.map(({ field }) => history[field][index]),
    }))
    const end = past.at(-1)?.at ?? 0
    this.points = [...past, ...this.points.filter((point) => point.at > end)]
    this.draw()
  }

  clear() {
    this.points = []
    for (const line of this.lines) setText(line.value, UNKNOWN)
    this.draw()
  }

  // Removes the current values, and labels the x-axis with times of day, until the next point is added.
  expire() {
    this.isExpired = true
    for (const line of this.lines) setText(line.value, UNKNOWN)
    this.draw()
  }

  add(event) {
    const now = Date.now()
    if (this.isExpired) this.drawn = 0
    this.isExpired = false
    const values = this.lines.map(({ field }) => event[field])
    this.points = this.points.filter((point) => point.at > now - SPAN_MS)
    this.points.push({ at: now, values })
    this.lines.forEach((line, index) => setText(line.value, line.text(values[index])))
    if (!REDUCED_MOTION.matches || now > this.drawn + REDUCED_MOTION_MS) this.draw()
  }

  draw() {
    const width = this.svg.clientWidth
    if (!width) return
    this.drawn = Date.now()
    const known = this.points.flatMap((point) => point.values).filter((value) => value != null)
    const [bottom, top] = this.isZoomed && known.length
      ? zoomedAxis(Math.min(...known), Math.max(...known), this.floor)
      : [0, ceiling(Math.max(this.floor, ...known))]
    const label = this.isZoomed ? integer : abbreviate
    const left = this.isZoomed ? Math.max(LEFT, (label(top).length + 1) * DIGIT_WIDTH) : LEFT
    const end = this.points.at(-1)?.at ?? 0
    const span = Math.max(end - (this.points[0]?.at ?? 0), MIN_SPAN_MS)
    const x = (at) => (width - (end - at) / span * (width - left)).toFixed(1)
    const y = (value) => (HEIGHT - BOTTOM - (value - bottom) / (top - bottom) * (HEIGHT - BOTTOM - TOP)).toFixed(1)
    const drawn = [bottom, (bottom + top) / 2, top].flatMap((value) => [
      svgElement("path", { class: "grid", d: `M${left} ${y(value)}H${width}` }),
      svgElement("text", { x: left - 6, y: Number(y(value)) + 4, "text-anchor": "end" }, label(value)),
    ])
    const hasTimes = this.isExpired && end > 0
    const start = hasTimes ? utcTime(end - span) : `${Math.round(span / 60000)} min ago`
    drawn.push(svgElement("text", { x: left, y: HEIGHT - 2 }, start))
    drawn.push(svgElement("text", { x: width, y: HEIGHT - 2, "text-anchor": "end" }, hasTimes ? utcTime(end) : "now"))
    this.lines.forEach((line, index) => {
      let path = ""
      let before = -Infinity
      for (const { at, values } of this.points) {
        if (values[index] == null) continue
        const point = `${x(at)} ${y(values[index])}`
        path += at - before > GAP_MS ? `M${point}h0` : `L${point}` // h0 draws an isolated point as a dot
        before = at
      }
      drawn.push(svgElement("path", { class: line.style, d: path }))
    })
    this.svg.replaceChildren(...drawn)
  }
}

function abbreviate(value) {
  if (value >= 1e6) return `${value / 1e6}M`
  return value >= 1000 ? `${value / 1000}k` : String(value)
}
