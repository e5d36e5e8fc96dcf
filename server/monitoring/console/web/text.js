// Helpers that format numbers and create DOM elements. Names are untrusted input and are only ever inserted as text.

const grouped = new Intl.NumberFormat("en")
const precise = new Intl.NumberFormat("en", { maximumFractionDigits: 1 })
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]
const UNKNOWN = "–"
const UNPRINTABLE = /(?! )[\p{C}\p{Z}]/gu
const SHORT_ESCAPES = { "\t": "\\t", "\n": "\\n", "\r": "\\r" }

// Escapes control characters, bidirectional overrides and other invisible characters, as `stan-admin` does.
function printable(text) {
  return text.replace(UNPRINTABLE, (character) => {
    const code = character.codePointAt(0)
    const [letter, digits] = code < 0x100 ? ["x", 2] : code < 0x10000 ? ["u", 4] : ["U", 8]
    return SHORT_ESCAPES[character] ?? `\\${letter}${code.toString(16).padStart(digits, "0")}`
  })
}

function integer(number) {
  return number == null ? UNKNOWN : grouped.format(number)
}

function rate(number) {
  if (number == null) return UNKNOWN
  return number < 100 ? precise.format(number) : grouped.format(Math.round(number))
}

function percent(ratio) {
  return ratio == null ? UNKNOWN : `${Math.round(ratio * 100)} %`
}

function bytes(number) {
  if (number == null) return UNKNOWN
  let unit = 0
  while (number >= 1024 && unit < UNITS.length - 1) {
    number /= 1024
    unit += 1
  }
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${UNITS[unit]}`
}

function duration(seconds) {
  if (seconds == null) return UNKNOWN
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([one]) => seconds >= 2 * one) ?? [1, "s"]
  return `${precise.format(seconds / size)} ${unit}`
}

function plural(number, noun) {
  return `${integer(number)} ${noun}${number === 1 ? "" : "s"}`
}

const byId = (id) => document.getElementById(id)

function createElement(tag, className = "", ...content) {
  const element = document.createElement(tag)
  if (className) element.className = className
  element.append(...content.map((one) => (typeof one === "string" ? printable(one) : one)))
  return element
}

function createButton(text, onClick, ...more) {
  const element = createElement("button", "", text, ...more)
  element.type = "button"
  element.addEventListener("click", onClick)
  return element
}

// Returns a command line with a button that copies it. `navigator.clipboard` would need HTTPS.
function createCommand(text) {
  // The server has escaped what is unprintable. A browser that knows fewer characters must not change a name.
  const span = (word) => Object.assign(createElement("span"), { textContent: word })
  const words = text.split(/( +)/).map((word, index) => (index % 2 ? word : span(word)))
  const code = createElement("code", "", ...words)
  const copy = createButton("", () => {
    getSelection().selectAllChildren(code)
    document.execCommand("copy")
  })
  return createElement("span", "command", code, copy)
}

// Sets the text only if it has changed, so as not to disturb screen readers or the user's selection.
function setText(element, text) {
  const shown = printable(text)
  if (element.textContent !== shown) element.textContent = shown
}

// Sets the tooltip of an element, or the title of the document.
function setTitle(element, text) {
  const shown = printable(text)
  if (element.title !== shown) element.title = shown
}

// Shows how many entries the server has left out of the list in `section`.
function showOmitted(section, count) {
  setText(section.querySelector(".omitted"), count ? `${integer(count)} more not shown` : "")
}
